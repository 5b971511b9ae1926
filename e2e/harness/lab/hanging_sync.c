// Preloaded into a server: each sync of a file waits while /run/disk-hangs exists.
#include <sys/syscall.h>
#include <unistd.h>

static int sync_when_allowed(long call, int file) {
    while (access("/run/disk-hangs", F_OK) == 0) usleep(100000);
    return syscall(call, file);
}

int fsync(int file) { return sync_when_allowed(SYS_fsync, file); }
int fdatasync(int file) { return sync_when_allowed(SYS_fdatasync, file); }
