// Lets a benchmark count a running server's work under Callgrind (benches/src/counting).
//
// A thread connects to the Unix socket CHANCERY_TEST_COUNTERS. For each byte that it reads, it turns
// instrumentation on, dumps the counts if the byte is 0, resets them, and echoes the byte.
//
// Callgrind counts calls but not their arguments. A copy therefore calls copied_bit_N for each bit N
// that is set in its length, and the benchmark adds up those calls.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <linux/un.h>
#include <valgrind/callgrind.h>

#define BITS(X) \
    X(0) X(1) X(2) X(3) X(4) X(5) X(6) X(7) X(8) X(9) X(10) X(11) X(12) X(13) X(14) X(15) \
    X(16) X(17) X(18) X(19) X(20) X(21) X(22) X(23) X(24) X(25) X(26) X(27) X(28) X(29) X(30) X(31)

// The store keeps the compiler from merging or removing these functions.
static volatile int last_bit;
#define DEFINE(bit) static void copied_bit_##bit(void) { last_bit = bit; }
BITS(DEFINE)
#define NAME(bit) copied_bit_##bit,
static void (*const markers[])(void) = {BITS(NAME)};

void *memmove(void *to, const void *from, size_t length) {
    static void *(*real)(void *, const void *, size_t);
    if (!real) real = dlsym(RTLD_NEXT, "memmove");
    for (unsigned bits = length; bits; bits &= bits - 1) markers[__builtin_ctz(bits)]();
    return real(to, from, length);
}

void *memcpy(void *to, const void *from, size_t length) __attribute__((alias("memmove")));

static int control;

static void *serve(void *unused) {
    char byte;
    while (TEMP_FAILURE_RETRY(read(control, &byte, 1)) == 1) {
        CALLGRIND_START_INSTRUMENTATION;
        if (byte == 0) CALLGRIND_DUMP_STATS;
        else CALLGRIND_ZERO_STATS;
        if (write(control, &byte, 1) != 1) break;
    }
    return unused;
}

// Valgrind unmaps the vDSO, but prctl(PR_GET_AUXV) still reports its address, and rustix crashes
// there. If that call fails, as before Linux 6.4, rustix reads Valgrind's /proc/self/auxv instead.
static void disable_get_auxv(void) {
    enum { GET_AUXV = 0x41555856 };
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_prctl, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, GET_AUXV, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EINVAL),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) perror("seccomp");
}

__attribute__((constructor)) static void start(void) {
    const char *path = getenv("CHANCERY_TEST_COUNTERS");
    // Valgrind's launcher loads this library too.
    if (!path || !RUNNING_ON_VALGRIND) return;
    disable_get_auxv();
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    snprintf(address.sun_path, sizeof address.sun_path, "%s", path);
    control = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    pthread_t thread;
    if (connect(control, (struct sockaddr *)&address, sizeof address) || pthread_create(&thread, NULL, serve, NULL)) {
        perror(path);
        exit(1);
    }
}
