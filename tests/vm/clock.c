/* Preloaded into QEMU, this gives it the clock that clock.py keeps in the file $MACHINE_CLOCK. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <poll.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>

#define SECOND 1000000000
/* The rate may rise during a wait, so no wait is stretched to more nanoseconds than these. */
#define MAX_STRETCH 20000000

/* From the host's time `begin` to `end`, the clock runs on from `reading` at `rate`. All times are nanoseconds. */
struct stretch { int64_t begin, end, reading; double rate; };
static const volatile struct { int64_t current; struct stretch stretches[64]; } *shared;
static int (*host_clock)(clockid_t, struct timespec *);
static int (*host_ppoll)(struct pollfd *, nfds_t, const struct timespec *, const sigset_t *);

__attribute__((constructor)) static void open_clock(void) {
    if (shared) return;
    host_clock = dlsym(RTLD_NEXT, "clock_gettime");
    host_ppoll = dlsym(RTLD_NEXT, "ppoll");
    shared = mmap(NULL, sizeof *shared, PROT_READ, MAP_SHARED, open(getenv("MACHINE_CLOCK"), O_RDONLY), 0);
    if (shared == MAP_FAILED) abort();
}

static int64_t nanoseconds(const struct timespec *time) { return time->tv_sec * SECOND + time->tv_nsec; }
static struct timespec timespec_of(int64_t time) { return (struct timespec){time / SECOND, time % SECOND}; }

int clock_gettime(clockid_t kind, struct timespec *result) {
    static _Atomic int64_t latest;
    open_clock();
    if (kind != CLOCK_MONOTONIC) return host_clock(kind, result);
    struct stretch stretch = shared->stretches[shared->current];
    host_clock(kind, result);
    int64_t host = nanoseconds(result) < stretch.end ? nanoseconds(result) : stretch.end;
    int64_t now = stretch.reading + (int64_t)((host - stretch.begin) * stretch.rate), before = latest;
    /* A reading from a stretch that has just been replaced may be ahead, and the clock must never go back. */
    while (before < now && !atomic_compare_exchange_weak(&latest, &before, now)) {}
    *result = timespec_of(before < now ? now : before);
    return 0;
}

/* QEMU waits here for its next timer. Without the longer wait, it would wake early again and again. */
int ppoll(struct pollfd *files, nfds_t count, const struct timespec *timeout, const sigset_t *signals) {
    if (!timeout || nanoseconds(timeout) >= MAX_STRETCH) return host_ppoll(files, count, timeout, signals);
    double wait = nanoseconds(timeout) / shared->stretches[shared->current].rate;
    struct timespec longer = timespec_of(wait < MAX_STRETCH ? (int64_t)wait : MAX_STRETCH);
    return host_ppoll(files, count, &longer, signals);
}
