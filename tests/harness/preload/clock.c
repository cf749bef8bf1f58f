/* Shifts the wall clock of a process by the offset in a file, which may change at any time. Other
 * clocks are unchanged. Loaded with LD_PRELOAD.
 *
 * The kernel does not know the shifted clock, so pthread_cond_timedwait gets the deadline in true
 * time. Every deadline is assumed to be a time of the wall clock, as those of RocksDB are.
 *
 * CHANCERY_TEST_CLOCK  the file: the offset in nanoseconds, 8 bytes, signed, native byte order
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static int (*real_timedwait)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);
static volatile int64_t *off;

static struct timespec later_by(const struct timespec *time, int64_t nanoseconds) {
    const int64_t second = 1000000000;
    int64_t whole = time->tv_sec * second + time->tv_nsec + nanoseconds;
    struct timespec later = {whole / second, whole % second};
    return later;
}

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("CHANCERY_TEST_CLOCK");
    int fd;
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
#ifdef __x86_64__
    // Before glibc 2.36, dlsym returns an older version of this function.
    real_timedwait = dlvsym(RTLD_NEXT, "pthread_cond_timedwait", "GLIBC_2.3.2");
#else
    real_timedwait = dlsym(RTLD_NEXT, "pthread_cond_timedwait");
#endif
    if (!path)
        return;
    fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        abort();
    off = mmap(NULL, sizeof *off, PROT_READ, MAP_SHARED, fd, 0);
    if (off == MAP_FAILED)
        abort();
    close(fd);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int outcome;
    if (!real_clock_gettime)
        real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    outcome = real_clock_gettime(clock, now);
    if (outcome || !off || (clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE))
        return outcome;
    *now = later_by(now, *off);
    return outcome;
}

int pthread_cond_timedwait(pthread_cond_t *restrict condition, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict until) {
    struct timespec truly = later_by(until, off ? -*off : 0);
    return real_timedwait(condition, mutex, &truly);
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    struct timespec exact;
    (void)zone;
    if (clock_gettime(CLOCK_REALTIME, &exact))
        return -1;
    now->tv_sec = exact.tv_sec;
    now->tv_usec = exact.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *now) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    if (now)
        *now = exact.tv_sec;
    return exact.tv_sec;
}
