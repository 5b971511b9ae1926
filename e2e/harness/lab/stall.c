/* Preloaded into a daemon, this lets its disks hang. A frozen file system would do that too, but a power cut of the
 * lab could not end the processes that wait for it.
 *
 * While /run/local-disk-hangs exists, no sync returns. While /run/shared-disk-hangs exists, no direct write begins.
 * While /run/local-disk-is-slow exists, each sync takes 0.4 s. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

static void wait_while_exists(const char *path) {
    while (access(path, F_OK) == 0) usleep(10000);
}

static void wait_for_local_disk(void) {
    wait_while_exists("/run/local-disk-hangs");
    if (access("/run/local-disk-is-slow", F_OK) == 0) usleep(400000);
}

int fsync(int fd) {
    wait_for_local_disk();
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    wait_for_local_disk();
    return syscall(SYS_fdatasync, fd);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    if (fcntl(fd, F_GETFL) & O_DIRECT) wait_while_exists("/run/shared-disk-hangs");
    return syscall(SYS_pwrite64, fd, bytes, count, offset);
}
