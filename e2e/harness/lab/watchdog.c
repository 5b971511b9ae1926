/* Preloaded into a daemon, this makes a plain file answer the calls of a watchdog with a fixed timeout. Each keep-alive
 * writes to the file, and watchdog.rs resets the node when those writes stop. */
#define _GNU_SOURCE
#include <linux/watchdog.h>
#include <stdarg.h>
#include <sys/syscall.h>
#include <unistd.h>

#define TIMEOUT_SECONDS 4

int ioctl(int fd, unsigned long request, ...) {
    va_list arguments;
    va_start(arguments, request);
    void *argument = va_arg(arguments, void *);
    va_end(arguments);
    switch (request) {
    case WDIOC_GETSUPPORT:
        *(struct watchdog_info *)argument = (struct watchdog_info){.options = WDIOF_MAGICCLOSE, .identity = "lab"};
        return 0;
    case WDIOC_SETTIMEOUT:
    case WDIOC_GETTIMEOUT:
        *(int *)argument = TIMEOUT_SECONDS;
        return 0;
    case WDIOC_KEEPALIVE:
        return write(fd, ".", 1) == 1 ? 0 : -1;
    default:
        return syscall(SYS_ioctl, fd, request, argument);
    }
}
