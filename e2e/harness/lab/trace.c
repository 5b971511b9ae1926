/* Preloaded into a daemon on x86-64, this records which of its functions run. It puts a breakpoint at each offset in
 * /srv/shared/functions. The first call appends the offset to /srv/shared/called, and removes the breakpoint. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <link.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <ucontext.h>
#include <unistd.h>

#define BREAKPOINT 0xcc
#define MAX_PROGRAM_BYTES (1 << 28)

static unsigned char *program;
static unsigned char original_bytes[MAX_PROGRAM_BYTES];
static int called_fd;

static void record_call(int signal, siginfo_t *info, void *context) {
    greg_t *instruction = &((ucontext_t *)context)->uc_mcontext.gregs[REG_RIP];
    *instruction -= 1;
    unsigned long offset = (unsigned char *)*instruction - program;
    program[offset] = original_bytes[offset];
    if (write(called_fd, &offset, sizeof offset) != sizeof offset) abort();
}

/* The first object is the program itself. */
static int make_code_writable(struct dl_phdr_info *object, size_t size, void *data) {
    program = (unsigned char *)object->dlpi_addr;
    for (const ElfW(Phdr) *segment = object->dlpi_phdr; segment < object->dlpi_phdr + object->dlpi_phnum; segment++) {
        if (segment->p_type != PT_LOAD || !(segment->p_flags & PF_X)) continue;
        unsigned long start = segment->p_vaddr - segment->p_vaddr % getpagesize();
        unsigned long end = segment->p_vaddr + segment->p_memsz;
        if (end > MAX_PROGRAM_BYTES || mprotect(program + start, end - start, PROT_READ | PROT_WRITE | PROT_EXEC)) abort();
    }
    return 1;
}

__attribute__((constructor)) static void set_breakpoints(void) {
    /* The daemon's children are other programs. */
    unsetenv("LD_PRELOAD");
    FILE *functions = fopen("/srv/shared/functions", "r");
    called_fd = open("/srv/shared/called", O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
    if (!functions || called_fd < 0) abort();
    sigaction(SIGTRAP, &(struct sigaction){.sa_sigaction = record_call, .sa_flags = SA_SIGINFO | SA_NODEFER}, NULL);
    dl_iterate_phdr(make_code_writable, NULL);
    for (unsigned long offset; fread(&offset, sizeof offset, 1, functions) == 1;) {
        original_bytes[offset] = program[offset];
        program[offset] = BREAKPOINT;
    }
    fclose(functions);
}
