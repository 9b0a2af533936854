/* Names each fallible call of shimai's programs, and decides whether it fails.
 *
 * Each machine preloads its own copy of the library, CLUSTER/nodeN/shim.so. All copies map CLUSTER/shim.state, in which
 * shim.py gives the order and reads the calls.
 *
 * A site is PROCESS:CALL:PATH. PATH is relative to the machine's directory or the cluster's, and has `#` for each number.
 * A child that is not one of shimai's programs has one site, `run`, before its `main`.
 */
#define _GNU_SOURCE
#include "faults.h"

#include <ctype.h>
#include <dlfcn.h>
#include <errno.h>
#include <execinfo.h>
#include <fcntl.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

/* shim.py repeats the modes, the first four sizes, and the layouts of `entry` and `state`. */
enum mode { NONE, RECORD, ONCE, WHILE, SHORTAGE, KILL, HANG };
enum {
    SITE_BYTES = 224,
    SLOTS = 8192,
    FRAMES = 17,
    RANGES = 256,
    /* Only the innermost frames distinguish callers. The outer ones help to name the function. */
    HASHED_FRAMES = 10,
    /* The most frames that this library and libc add to a stack. */
    OWN_FRAMES = 6,
    /* An address within this distance from the program's start is in the program, and not in a library. */
    IMAGE_BYTES = 1 << 29,
    SECOND_NS = 1000000000,
};

/* The calls of one site from one stack on one node. */
struct entry {
    _Atomic uint64_t key;
    int64_t first_ns;
    _Atomic uint32_t count;
    uint32_t node;
    uint32_t stack_hash;
    uint32_t stack[FRAMES];
    char site[SITE_BYTES];
};

struct state {
    _Atomic int64_t mode;
    /* The fault begins with the matching call that takes this to 0. */
    _Atomic int64_t countdown;
    /* The number of the node with the fault. With 0, the first node that makes the call gets it. */
    _Atomic int64_t node;
    /* The stack that must make the call, or 0 for any. */
    int64_t stack_hash;
    int64_t length_ns;
    /* These three are set when the fault begins. */
    _Atomic int64_t began_ns;
    _Atomic int64_t error;
    _Atomic int64_t shortage;
    char site[SITE_BYTES];
    /* The addresses of the function that must be on the stack. There are none if any function may make the call. */
    struct {
        uint32_t start;
        uint32_t end;
    } ranges[RANGES];
    /* The process id of each node's daemon. */
    int64_t daemons[10];
    /* A hash table of all calls while they are recorded, and otherwise of the failed ones. */
    struct entry calls[SLOTS];
};

char preload[300];

/* Null in a program that is not shimai's. */
static struct state *own_state;
static char home[256];
static size_t home_length;
static size_t cluster_length;
static int node;
static char process[32];
static uintptr_t image;

static bool starts(const char *text, const char *prefix) { return !strncmp(text, prefix, strlen(prefix)); }

/* FNV-1a. */
static uint64_t hash(uint64_t sum, const void *bytes, size_t length) {
    for (const unsigned char *at = bytes; length--; at++) sum = (sum ^ *at) * 0x100000001b3;
    return sum;
}

static int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND_NS + time.tv_nsec;
}

/* Stores the innermost return addresses within the program, as offsets. Returns their hash, which has 24 bits and is not 0. */
static uint32_t read_stack(uint32_t *stack) {
    void *frames[FRAMES + OWN_FRAMES];
    int count = backtrace(frames, FRAMES + OWN_FRAMES);
    int used = 0;
    memset(stack, 0, FRAMES * sizeof *stack);
    for (int at = 0; at < count && used < FRAMES; at++) {
        uintptr_t offset = (uintptr_t)frames[at] - image;
        if (offset < IMAGE_BYTES) stack[used++] = offset;
    }
    return hash(1, stack, HASHED_FRAMES * sizeof *stack) >> 40 | 1;
}

/* Writes the name of a path, or of the descriptor if the path is empty, without what differs between runs. */
static void normalize(int fd, const char *path, char *out, size_t room) {
    char whole[1024] = "";
    if (fd >= 0 && *path != '/') {
        char link[32];
        snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
        if (readlink(link, whole, 500) > 0 && *path) strcat(whole, "/");
    }
    strncat(whole, path, 500);
    const char *at = whole;
    if (!strncmp(at, home, home_length)) {
        at += home_length;
    } else if (!strncmp(at, home, cluster_length)) {
        at += cluster_length;
    }
    const char *end = out + room - 1;
    for (bool is_word_start = true; *at && out < end;) {
        size_t hex = strspn(at, "0123456789abcdef");
        size_t skipped = is_word_start && hex >= 6 && !isalnum(at[hex]) ? hex : strspn(at, "0123456789");
        *out++ = skipped ? '#' : *at == ' ' ? '_' : *at;
        is_word_start = !skipped && !isalnum(*at);
        at += skipped ? skipped : 1;
    }
    *out = 0;
}

/* Whether a real machine can give this error there. /proc, /sys and /run have no disk that could fail. */
static bool is_plausible(int error, const char *path) {
    bool is_on_disk = starts(path, "state") || starts(path, "backups") || starts(path, "/srv/") || starts(path, "/dev/loop#");
    if (error == EIO) return is_on_disk;
    if (error == ENOSPC) return is_on_disk || starts(path, "run") || starts(path, "/dev/shimai");
    return true;
}

/* Identifies the calls that fail together: all that lack descriptors or processes, or all on one full or failing disk. */
static int64_t shortage_of(int error, const char *site, const char *path) {
    if (error == EMFILE || error == EAGAIN) return error;
    if (error != EIO && error != ENOSPC) return hash(error, site, strlen(site));
    size_t disk_length = starts(path, "state/pools") ? strlen("state/pools") : strcspn(path + 1, "/") + 1;
    return hash(error, path, disk_length);
}

static void count_call(struct state *state, const char *site) {
    uint32_t stack[FRAMES];
    uint32_t stack_hash = read_stack(stack);
    uint64_t key = hash((uint64_t)node << 32 | stack_hash, site, strlen(site)) | 1;
    for (unsigned step = 0; step < SLOTS; step++) {
        struct entry *entry = &state->calls[((key >> 20) + step) % SLOTS];
        uint64_t found = 0;
        if (atomic_compare_exchange_strong(&entry->key, &found, key)) {
            entry->first_ns = now();
            entry->node = node;
            entry->stack_hash = stack_hash;
            memcpy(entry->stack, stack, sizeof stack);
            strcpy(entry->site, site);
        } else if (found != key) {
            continue;
        }
        entry->count++;
        return;
    }
}

static bool is_wanted_stack(const struct state *state) {
    uint32_t stack[FRAMES];
    uint32_t stack_hash = read_stack(stack);
    if (state->stack_hash) return state->stack_hash == stack_hash;
    for (int range = 0; range < RANGES && state->ranges[range].end; range++)
        for (int at = 0; at < FRAMES; at++)
            if (state->ranges[range].start < stack[at] && stack[at] <= state->ranges[range].end) return true;
    return !state->ranges[0].end;
}

/* Whether the fault, which has begun, also fails this call. */
static bool continues(const struct state *state, const char *site, int64_t shortage) {
    if (now() > state->began_ns + state->length_ns) return false;
    return state->mode == WHILE ? !strcmp(site, state->site) : state->mode == SHORTAGE && shortage == state->shortage;
}

static bool decide(struct state *state, const char *call, int fd, const char *path, int error) {
    int64_t mode = state->mode;
    /* The order of these two reads matters: a fault that has begun has its node. */
    bool has_begun = state->began_ns;
    int64_t wanted_node = state->node;
    if (mode == NONE || (wanted_node && wanted_node != node) || (has_begun && mode != WHILE && mode != SHORTAGE)) return false;
    char name[160];
    normalize(fd, path, name, sizeof name);
    if (!is_plausible(error, name)) return false;
    char site[SITE_BYTES];
    snprintf(site, sizeof site, "%s:%s:%s", process, call, name);
    if (mode == RECORD) {
        count_call(state, site);
        return false;
    }
    if (has_begun) {
        if (!continues(state, site, shortage_of(error, site, name))) return false;
    } else {
        if (strcmp(site, state->site) || !is_wanted_stack(state) || --state->countdown) return false;
        state->node = node;
        state->error = error;
        state->shortage = shortage_of(error, site, name);
        state->began_ns = now();
    }
    count_call(state, site);
    int is_command = !strcmp(process, "shimai") || !strcmp(process, "shimai-mount");
    if (mode == KILL) kill(is_command ? getpid() : state->daemons[node], SIGKILL);
    if (mode == HANG) sleep(state->length_ns / SECOND_NS);
    return mode != KILL && mode != HANG;
}

bool is_armed(void) { return own_state && own_state->mode != NONE; }

bool fails(const char *call, int fd, const char *path, int error) {
    if (!is_armed() || (fd >= 0 && fd <= STDERR_FILENO)) return false;
    int before = errno;
    bool must_fail = decide(own_state, call, fd, path ? path : "", error);
    errno = must_fail ? error : before;
    return must_fail;
}

/* Finds the machine's directory and number from the library's path, and maps the state. */
static struct state *map_state(const char *library) {
    home_length = strrchr(library, '/') + 1 - library;
    memcpy(home, library, home_length);
    node = home[home_length - 2] - '0';
    cluster_length = (char *)memrchr(home, '/', home_length - 1) + 1 - home;
    char path[300];
    snprintf(path, sizeof path, "%.*sshim.state", (int)cluster_length, home);
    int fd = open(path, O_RDWR);
    if (fd < 0) return NULL;
    struct state *state = mmap(NULL, sizeof *state, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    close(fd);
    return state == MAP_FAILED ? NULL : state;
}

__attribute__((constructor)) static void begin(int count, char **words) {
    Dl_info library;
    Dl_info program;
    if (!count || !dladdr(begin, &library) || !dladdr((void *)getauxval(AT_ENTRY), &program)) return;
    image = (uintptr_t)program.dli_fbase;
    snprintf(preload, sizeof preload, "LD_PRELOAD=%s", library.dli_fname);
    snprintf(process, sizeof process, "%s", basename(words[0]));
    if (!strcmp(process, "env") || !strcmp(process, "sh")) return;
    struct state *state = map_state(library.dli_fname);
    if (!state) return;
    if (!strcmp(process, "shimaid")) {
        state->daemons[node] = getpid();
    } else if (decide(state, "run", -1, "", ECHILD)) {
        /* As the OOM killer does. An exit code would mean something else for each program. */
        raise(SIGKILL);
    }
    if (starts(process, "shimai")) own_state = state;
}
