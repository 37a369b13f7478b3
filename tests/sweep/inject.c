// A library for LD_PRELOAD that fails each distinct file-system call of `cox` once. injector.rs controls it.
//
// Two calls are the same if they have the same role, kind, path pattern and callers. All processes share the file
// CONTROL, which holds the calls that have failed already. Calls that bypass libc are not seen.
#define _GNU_SOURCE
#include <ctype.h>
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <execinfo.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { SLOTS = 1 << 16, FRAMES = 11, TEXT = 1024 };
enum { READS = 0, OPENS = 1, ALLOCATES = 2 };

// injector.rs has the offsets of these fields.
static struct {
    _Atomic int64_t budget;
    int64_t spacing_ms, errors_per_call;
    _Atomic int64_t last_ms, logged;
    // Globs for `ROLE KIND PATH`, each ended by a zero. The first match decides, and a leading `!` excludes.
    char globs[4056];
    char log[1 << 20];
    _Atomic uint64_t failed[SLOTS];
} *control;

static const char *role;
static __thread int is_inside;
static char *base;

__attribute__((constructor)) static void start(int count, char **words) {
    // Containers are started by the shim, whose failures end only the container that it is starting.
    if (count < 2 || !strcmp(words[1], "shim")) return;
    if (strcmp(program_invocation_short_name, "cox") && strcmp(program_invocation_short_name, "exe")) return;
    role = words[1];
    // The unwinder is loaded at its first use.
    void *frames[1];
    backtrace(frames, 1);
    Dl_info program;
    if (dladdr((void *)getauxval(AT_ENTRY), &program)) base = program.dli_fbase;
    int file = open(CONTROL, O_RDWR | O_CLOEXEC);
    void *mapped = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
    if (mapped != MAP_FAILED) control = mapped;
}

static int is_generated(const char *word, size_t length) {
    size_t digits = 0, upper = 0, hex = 0;
    for (size_t at = 0; at < length; at++) {
        digits += !!isdigit(word[at]), upper += !!isupper(word[at]), hex += !!isxdigit(word[at]);
    }
    return digits || upper || (hex == length && length % 2 == 0);
}

// The suffix of a token's volume is random, but may have only letters.
static int is_token_suffix(const char *start, const char *end) {
    const char prefix[] = "kube-api-access-";
    size_t length = sizeof prefix - 1;
    return (size_t)(end - start) >= length && !memcmp(end - length, prefix, length);
}

// Replaces IDs, numbers and random names with `#`, and what is below a container's or a layer's root with nothing.
static void pattern(const char *path, char *out) {
    const char *data = strstr(path, "/data/"), *home = strstr(path, "/cox-test-");
    if (home) path = data ? data + 6 : home + strcspn(home + 1, "/") + 1;
    char *end = out;
    while (*path) {
        size_t length = 0;
        while (isalnum(path[length])) length++;
        if (!length) {
            *end++ = *path++;
        } else if (!is_generated(path, length) && !is_token_suffix(out, end)) {
            end = mempcpy(end, path, length);
        } else if (end - out > 1 && end[-2] == '#' && end[-1] != '/') {
            end--;
        } else {
            *end++ = '#';
        }
        path += length;
    }
    *end = 0;
    const char *roots[] = {"/rootfs/", "/upper/", "layers/#/", "runtime/tmp/#/"};
    for (size_t at = 0; at < sizeof roots / sizeof *roots; at++) {
        if ((end = strstr(out, roots[at]))) end[strlen(roots[at])] = 0;
    }
}

static int is_selected(const char *call) {
    for (const char *glob = control->globs; *glob; glob += strlen(glob) + 1) {
        if (!fnmatch(glob + (*glob == '!'), call, 0)) return *glob != '!';
    }
    return 0;
}

static uint64_t mix(uint64_t hash, uint64_t value) { return (hash ^ value) * 0x100000001b3 + (hash >> 29); }

static _Atomic uint64_t *slot_of(uint64_t key) {
    size_t at = key % SLOTS;
    while (control->failed[at] && control->failed[at] != key) at = (at + 1) % SLOTS;
    return &control->failed[at];
}

// Returns the error with which the call is to fail, or 0.
static int choose(const char *kind, int effects, int directory, const char *name) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    int64_t now = time.tv_sec * 1000 + time.tv_nsec / 1000000, last = control->last_ms;
    if (now - last < control->spacing_ms) return 0;

    char path[2 * TEXT] = "", call[3 * TEXT];
    if (*name != '/') {
        snprintf(call, sizeof call, directory == AT_FDCWD ? "/proc/self/cwd" : "/proc/self/fd/%d", directory);
        // Sockets and pipes have no path.
        if (readlink(call, path, TEXT - 1) <= 0 || *path != '/') return 0;
        if (*name) strcat(path, "/");
    }
    strncat(path, name, TEXT - 1);
    pattern(path, call + snprintf(call, TEXT, "%s %s ", role, kind));
    if (!is_selected(call)) return 0;

    void *frames[FRAMES];
    uint64_t key = 1;
    for (const char *letter = call; *letter; letter++) key = mix(key, *letter);
    for (int at = backtrace(frames, FRAMES); at-- > 0;) {
        // Libraries are at other addresses in each process.
        uint64_t offset = (char *)frames[at] - base;
        if (offset < 1ul << 31) key = mix(key, offset);
    }
    int errors[3] = {EIO}, count = 1;
    if (effects & OPENS) errors[count++] = EMFILE;
    if (effects & ALLOCATES) errors[count++] = ENOSPC;
    for (int at = 0; at < count && at < control->errors_per_call; at++) {
        int error = errors[((key >> 8) + at) % count];
        _Atomic uint64_t *slot = slot_of(mix(key, error));
        if (*slot) continue;
        if (!atomic_compare_exchange_strong(&control->last_ms, &last, now) || control->budget-- <= 0) return 0;
        *slot = mix(key, error);
        size_t length = strlen(strcat(strcat(strcat(call, ": "), strerror(error)), "\n"));
        size_t offset = atomic_fetch_add(&control->logged, length);
        if (offset + length < sizeof control->log) memcpy(control->log + offset, call, length);
        return error;
    }
    return 0;
}

static int fails(const char *kind, int effects, int directory, const char *name) {
    if (!control || control->budget <= 0 || is_inside || !name) return 0;
    is_inside = 1;
    int before = errno, error = choose(kind, effects, directory, name);
    is_inside = 0;
    errno = error ? error : before;
    return error;
}

// Every argument of these functions is an integer or a pointer, so one signature forwards all of them.
#define INTERCEPT(function, failure, condition) \
    long function##_(long a, long b, long c, long d, long e, long f, long g) __asm__(#function); \
    long function##_(long a, long b, long c, long d, long e, long f, long g) { \
        static long (*real)(long, long, long, long, long, long, long); \
        if (!real) real = dlsym(RTLD_NEXT, #function); \
        return (condition) ? failure : real(a, b, c, d, e, f, g); \
    }
#define AT(kind, effects, directory, name) fails(kind, effects, directory, (const char *)(name))
#define PATH(kind, effects, name) AT(kind, effects, AT_FDCWD, name)
#define OPEN(directory, name, flags) \
    ((flags) & O_CREAT ? AT("create", OPENS | ALLOCATES, directory, name) : AT("open", OPENS, directory, name))

INTERCEPT(open, -1, OPEN(AT_FDCWD, a, b))
INTERCEPT(open64, -1, OPEN(AT_FDCWD, a, b))
INTERCEPT(openat, -1, OPEN(a, b, c))
INTERCEPT(openat64, -1, OPEN(a, b, c))
INTERCEPT(syscall, -1, a == SYS_openat2 && OPEN(b, c, *(uint64_t *)d))
INTERCEPT(opendir, 0, PATH("opendir", OPENS, a))
INTERCEPT(readdir64, 0, AT("readdir", READS, dirfd((DIR *)a), ""))
INTERCEPT(statx, -1, AT("stat", READS, a, b))
INTERCEPT(stat64, -1, PATH("stat", READS, a))
INTERCEPT(lstat, -1, PATH("stat", READS, a))
INTERCEPT(lstat64, -1, PATH("stat", READS, a))
INTERCEPT(fstatat, -1, AT("stat", READS, a, b))
INTERCEPT(fstatat64, -1, AT("stat", READS, a, b))
INTERCEPT(statvfs, -1, PATH("statfs", READS, a))
INTERCEPT(statfs64, -1, PATH("statfs", READS, a))
INTERCEPT(readlink, -1, PATH("readlink", READS, a))
INTERCEPT(realpath, 0, PATH("realpath", READS, a))
INTERCEPT(read, -1, AT("read", READS, a, ""))
INTERCEPT(pread64, -1, AT("read", READS, a, ""))
INTERCEPT(write, -1, AT("write", ALLOCATES, a, ""))
INTERCEPT(pwrite64, -1, AT("write", ALLOCATES, a, ""))
INTERCEPT(copy_file_range, -1, AT("write", ALLOCATES, c, ""))
INTERCEPT(ftruncate64, -1, AT("truncate", ALLOCATES, a, ""))
INTERCEPT(fallocate, -1, AT("write", ALLOCATES, a, ""))
INTERCEPT(fsync, -1, AT("sync", ALLOCATES, a, ""))
INTERCEPT(fdatasync, -1, AT("sync", ALLOCATES, a, ""))
INTERCEPT(syncfs, -1, AT("sync", ALLOCATES, a, ""))
INTERCEPT(mkdir, -1, PATH("mkdir", ALLOCATES, a))
INTERCEPT(mkdirat, -1, AT("mkdir", ALLOCATES, a, b))
INTERCEPT(symlink, -1, PATH("link", ALLOCATES, b))
INTERCEPT(linkat, -1, AT("link", ALLOCATES, c, d))
INTERCEPT(rename, -1, PATH("rename", ALLOCATES, a))
INTERCEPT(renameat, -1, AT("rename", ALLOCATES, a, b))
INTERCEPT(renameat2, -1, AT("rename", ALLOCATES, a, b))
INTERCEPT(unlink, -1, PATH("remove", READS, a))
INTERCEPT(unlinkat, -1, AT("remove", READS, a, b))
INTERCEPT(rmdir, -1, PATH("remove", READS, a))
