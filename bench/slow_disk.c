/* Adds DELAY_NS to every flush of a program that preloads this library. slow_disk.py does the same for a peer. */

#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int flush_slowly(long call, int descriptor) {
    struct timespec delay = {DELAY_NS / 1000000000, DELAY_NS % 1000000000};
    nanosleep(&delay, NULL);
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return flush_slowly(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return flush_slowly(SYS_fdatasync, descriptor); }
