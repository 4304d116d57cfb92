/* An LD_PRELOAD library that kills the process just before or after a sync, which an external kill rarely achieves.
 * KILL_SYNC_AT selects the sync, counting from 1. KILL_SYNC_WHEN is `before` (data written but not durable) or `after` (durable
 * but not acknowledged; failed syncs are not counted). If KILL_SYNC_ARMED is set, counting starts once that file exists.
 * The page cache survives a kill; tests/power_loss simulates its loss. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/types.h>
#include <unistd.h>

static atomic_int armed;
static atomic_long counted;

static void die(void) {
    kill(getpid(), SIGKILL);
    for (;;) pause();
}

static int is_armed(void) {
    const char *path;
    if (armed) return 1;
    path = getenv("KILL_SYNC_ARMED");
    if (path && access(path, F_OK)) return 0;
    armed = 1;
    return 1;
}

static int around(int (*real)(int), int fd) {
    const char *at = getenv("KILL_SYNC_AT"), *when = getenv("KILL_SYNC_WHEN");
    long wanted = at ? atol(at) : 0;
    int result;
    if (!wanted || !when || !is_armed()) return real(fd);
    if (!strcmp(when, "before")) {
        if (atomic_fetch_add(&counted, 1) + 1 == wanted) die();
        return real(fd);
    }
    result = real(fd);
    if (result == 0 && atomic_fetch_add(&counted, 1) + 1 == wanted) die();
    return result;
}

int fsync(int fd) {
    static int (*real)(int);
    if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fsync");
    return around(real, fd);
}

int fdatasync(int fd) {
    static int (*real)(int);
    if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    return around(real, fd);
}
