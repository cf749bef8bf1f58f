/* Delays each sync of a process by the time in a file, which may change at any time: a shorter time
 * also ends the syncs that are waiting already. Loaded with LD_PRELOAD.
 *
 * CHANCERY_TEST_SYNC  the file: the delay in nanoseconds, 8 bytes, native byte order
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static int (*real_fsync)(int);
static int (*real_fdatasync)(int);
static volatile int64_t *takes;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("CHANCERY_TEST_SYNC");
    int fd;
    real_fsync = dlsym(RTLD_NEXT, "fsync");
    real_fdatasync = dlsym(RTLD_NEXT, "fdatasync");
    if (!path)
        return;
    fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        abort();
    takes = mmap(NULL, sizeof *takes, PROT_READ, MAP_SHARED, fd, 0);
    if (takes == MAP_FAILED)
        abort();
    close(fd);
}

static void wait(void) {
    const struct timespec step = {0, 5000000};
    int64_t waited = 0;
    while (takes && waited < *takes) {
        nanosleep(&step, NULL);
        waited += step.tv_nsec;
    }
}

int fsync(int fd) {
    wait();
    return real_fsync(fd);
}

int fdatasync(int fd) {
    wait();
    return real_fdatasync(fd);
}
