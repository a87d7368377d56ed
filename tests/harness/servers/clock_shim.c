// Lets a test move the wall clock of a real server: preloaded into redis-server, it adds an offset in milliseconds,
// read from a mapped file, to every reading of the real-time clock. The monotonic clocks are left alone.
// If the second number in the file is not 0, the clock stands still at that time.
// (libfaketime cannot be used: it does not get along with jemalloc.)
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *offset_ms;

__attribute__((constructor)) static void open_offset(void) {
    const char *path = getenv("DTQ_TEST_CLOCK");
    if (!path) return;
    int fd = open(path, O_RDONLY);
    if (fd < 0) return;
    void *map = mmap(NULL, 2 * sizeof *offset_ms, PROT_READ, MAP_SHARED, fd, 0);
    if (map != MAP_FAILED) offset_ms = map;
    close(fd);
}

static void shift(struct timespec *ts) {
    if (!offset_ms) return;
    int64_t stopped_ms = offset_ms[1];
    if (stopped_ms) *ts = (struct timespec){stopped_ms / 1000, stopped_ms % 1000 * 1000000};
    int64_t ms = *offset_ms;
    // Borrows a second, so that the nanoseconds stay positive if the offset is negative.
    int64_t ns = ts->tv_nsec + (ms % 1000 + 1000) * 1000000;
    ts->tv_sec += ms / 1000 - 1 + ns / 1000000000;
    ts->tv_nsec = ns % 1000000000;
}

#ifdef __APPLE__

// On macOS, `time` and `clock_gettime` read the real-time clock through `gettimeofday`.
static int shifted_gettimeofday(struct timeval *tv, void *tz) {
    int rc = gettimeofday(tv, tz);
    if (rc != 0 || !tv) return rc;
    struct timespec ts = {tv->tv_sec, tv->tv_usec * 1000L};
    shift(&ts);
    *tv = (struct timeval){ts.tv_sec, (suseconds_t)(ts.tv_nsec / 1000)};
    return 0;
}

// The loader replaces the second function with the first, everywhere except in this library.
__attribute__((used, section("__DATA,__interpose")))
static const void *interpose[] = {(const void *)shifted_gettimeofday, (const void *)gettimeofday};

#else

// libc's version uses the vDSO. It is NULL until the constructor runs, and jemalloc reads the clock before that.
static int (*libc_clock_gettime)(clockid_t, struct timespec *);

__attribute__((constructor)) static void find_libc_clock(void) {
    libc_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t id, struct timespec *ts) {
    int rc = libc_clock_gettime ? libc_clock_gettime(id, ts) : (int)syscall(SYS_clock_gettime, id, ts);
    if (rc == 0 && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE)) shift(ts);
    return rc;
}
int gettimeofday(struct timeval *tv, void *tz) {
    (void)tz;
    struct timespec ts;
    clock_gettime(CLOCK_REALTIME, &ts);
    tv->tv_sec = ts.tv_sec; tv->tv_usec = ts.tv_nsec / 1000;
    return 0;
}
time_t time(time_t *out) {
    struct timespec ts;
    clock_gettime(CLOCK_REALTIME, &ts);
    if (out) *out = ts.tv_sec;
    return ts.tv_sec;
}

#endif
