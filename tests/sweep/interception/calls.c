/* Wraps each fallible function of libc that shimai's programs use, with the error that a real machine would give. */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <pthread.h>
#include <spawn.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <sys/uio.h>
#include <unistd.h>

#include "faults.h"

/* <sys/mount.h> declares this, but conflicts with <linux/fs.h> in some versions of glibc. */
int umount2(const char *path, int flags);

/* The most variables that a child gets. */
enum { ENVIRONMENT = 512 };

/* The function of libc with this name. */
#define REAL(name) ({ static void *found; if (!found) found = dlsym(RTLD_NEXT, #name); (__typeof__(&name))found; })

/* The daemon clears the environment of most children, and they need the shim too. */
static char **with_shim(char *const *variables, char **out) {
    int count = 0;
    for (; *variables && count < ENVIRONMENT - 2; variables++)
        if (strncmp(*variables, "LD_PRELOAD=", strlen("LD_PRELOAD="))) out[count++] = *variables;
    out[count++] = preload;
    out[count] = NULL;
    return out;
}

#define SPAWN(name) \
    int name(pid_t *pid, const char *file, const posix_spawn_file_actions_t *actions, const posix_spawnattr_t *attributes, \
             char *const *words, char *const *variables) { \
        char *changed[ENVIRONMENT]; \
        if (fails("spawn", -1, basename(words[words[1] && !strcmp(file, "/usr/bin/env")]), EAGAIN)) return EAGAIN; \
        return REAL(name)(pid, file, actions, attributes, words, with_shim(variables, changed)); \
    }
SPAWN(posix_spawn)
SPAWN(posix_spawnp)

int execvp(const char *file, char *const *words) {
    char *changed[ENVIRONMENT];
    return execvpe(file, words, with_shim(environ, changed));
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*run)(void *), void *argument) {
    return fails("thread", -1, "", EAGAIN) ? EAGAIN : REAL(pthread_create)(thread, attributes, run, argument);
}

static bool open_fails(int fd, const char *path, int flags) {
    bool is_new = flags & O_CREAT && faccessat(fd < 0 ? AT_FDCWD : fd, path, F_OK, 0);
    return (is_new && fails("create", fd, path, ENOSPC)) || fails("open", fd, path, EMFILE);
}

/* The one optional argument of a function. */
#define LAST(type, after) ({ va_list rest; va_start(rest, after); type last = va_arg(rest, type); va_end(rest); last; })
#define OPEN(name) \
    int name(const char *path, int flags, ...) { return open_fails(-1, path, flags) ? -1 : REAL(name)(path, flags, LAST(int, flags)); }
#define OPEN_AT(name) \
    int name(int fd, const char *path, int flags, ...) { \
        return open_fails(fd, path, flags) ? -1 : REAL(name)(fd, path, flags, LAST(int, flags)); \
    }
OPEN(open)
OPEN(open64)
OPEN_AT(openat)
OPEN_AT(openat64)

int ioctl(int fd, unsigned long request, ...) {
    const char *call = request == FIFREEZE ? "freeze" : request == FITHAW ? "thaw" : request == FS_IOC_SETFLAGS ? "chattr" : NULL;
    return call && fails(call, fd, "", EIO) ? -1 : REAL(ioctl)(fd, request, LAST(void *, request));
}

/* The thread back end makes its synchronous writes this way. */
long syscall(long number, ...) {
    long a[6];
    va_list rest;
    va_start(rest, number);
    for (int at = 0; at < 6; at++) a[at] = va_arg(rest, long);
    va_end(rest);
    if (number == SYS_pwritev2 && fails("pwrite-sync", a[0], "", ENOSPC)) return -1;
    return REAL(syscall)(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}

static bool is_netlink(int fd) {
    int domain = 0;
    if (!is_armed()) return false;
    return !getsockopt(fd, SOL_SOCKET, SO_DOMAIN, &domain, &(socklen_t){sizeof domain}) && domain == AF_NETLINK;
}

static const char *family(int domain) {
    return domain == AF_UNIX ? "unix" : domain == AF_NETLINK ? "netlink" : domain == AF_PACKET ? "packet" : "inet";
}

/* Defines the function `name`, which returns `failure` if `condition` holds, and otherwise calls that of libc. */
#define WRAP(type, name, parameters, arguments, condition, failure) \
    type name parameters { return (condition) ? (failure) : REAL(name) arguments; }
#define ON_PATH(name, parameters, arguments, call, error) WRAP(int, name, parameters, arguments, fails(call, -1, path, error), -1)
#define AT_PATH(name, parameters, arguments, call, error) WRAP(int, name, parameters, arguments, fails(call, fd, path, error), -1)
#define ON_FD(type, name, parameters, arguments, call, error) WRAP(type, name, parameters, arguments, fails(call, fd, "", error), -1)
#define NEW_FD(name, parameters, arguments, what) WRAP(int, name, parameters, arguments, fails(#name, -1, what, EMFILE), -1)

WRAP(DIR *, opendir, (const char *path), (path), fails("opendir", -1, path, EMFILE), 0)
WRAP(char *, realpath, (const char *path, char *out), (path, out), fails("realpath", -1, path, EIO), 0)
WRAP(pid_t, fork, (void), (), fails("fork", -1, "", EAGAIN), -1)
WRAP(int, posix_fallocate, (int fd, off_t at, off_t n), (fd, at, n), fails("fallocate", fd, "", ENOSPC), ENOSPC)
WRAP(ssize_t, send, (int fd, const void *p, size_t n, int f), (fd, p, n, f), is_netlink(fd) && fails("send", -1, "netlink", ENOBUFS), -1)
WRAP(ssize_t, sendto, (int fd, const void *p, size_t n, int f, __CONST_SOCKADDR_ARG to, socklen_t l), (fd, p, n, f, to, l),
     is_netlink(fd) && fails("send", -1, "netlink", ENOBUFS), -1)
WRAP(int, bind, (int fd, __CONST_SOCKADDR_ARG to, socklen_t l), (fd, to, l),
     to.__sockaddr__->sa_family == AF_UNIX ? fails("bind", -1, to.__sockaddr__->sa_data, ENOSPC)
     : to.__sockaddr__->sa_family == AF_INET && fails("bind", -1, "inet", EADDRINUSE), -1)
AT_PATH(statx, (int fd, const char *path, int f, unsigned m, struct statx *out), (fd, path, f, m, out), "stat", EIO)
ON_PATH(stat64, (const char *path, struct stat64 *out), (path, out), "stat", EIO)
ON_PATH(statvfs, (const char *path, struct statvfs *out), (path, out), "statfs", EIO)
ON_PATH(statfs64, (const char *path, struct statfs64 *out), (path, out), "statfs", EIO)
ON_PATH(mkdir, (const char *path, mode_t m), (path, m), "mkdir", access(path, F_OK) ? ENOSPC : EIO)
ON_PATH(rmdir, (const char *path), (path), "rmdir", EIO)
ON_PATH(unlink, (const char *path), (path), "unlink", EIO)
AT_PATH(unlinkat, (int fd, const char *path, int f), (fd, path, f), "unlink", EIO)
ON_PATH(rename, (const char *old, const char *path), (old, path), "rename", ENOSPC)
AT_PATH(renameat, (int from, const char *old, int fd, const char *path), (from, old, fd, path), "rename", ENOSPC)
AT_PATH(renameat2, (int from, const char *old, int fd, const char *path, unsigned f), (from, old, fd, path, f), "rename", ENOSPC)
AT_PATH(linkat, (int from, const char *old, int fd, const char *path, int f), (from, old, fd, path, f), "link", ENOSPC)
ON_PATH(symlink, (const char *old, const char *path), (old, path), "symlink", ENOSPC)
ON_PATH(umount2, (const char *path, int f), (path, f), "umount", EBUSY)
ON_FD(ssize_t, read, (int fd, void *p, size_t n), (fd, p, n), "read", EIO)
ON_FD(ssize_t, pread, (int fd, void *p, size_t n, off_t at), (fd, p, n, at), "pread", EIO)
ON_FD(ssize_t, pread64, (int fd, void *p, size_t n, off_t at), (fd, p, n, at), "pread", EIO)
ON_FD(ssize_t, write, (int fd, const void *p, size_t n), (fd, p, n), "write", ENOSPC)
ON_FD(ssize_t, writev, (int fd, const struct iovec *v, int n), (fd, v, n), "write", ENOSPC)
ON_FD(ssize_t, pwrite, (int fd, const void *p, size_t n, off_t at), (fd, p, n, at), "pwrite", ENOSPC)
ON_FD(ssize_t, pwrite64, (int fd, const void *p, size_t n, off_t at), (fd, p, n, at), "pwrite", ENOSPC)
ON_FD(ssize_t, pwritev, (int fd, const struct iovec *v, int n, off_t at), (fd, v, n, at), "pwrite", ENOSPC)
ON_FD(ssize_t, copy_file_range, (int from, off64_t *a, int fd, off64_t *b, size_t n, unsigned f), (from, a, fd, b, n, f), "copy", ENOSPC)
ON_FD(int, fsync, (int fd), (fd), "fsync", EIO)
ON_FD(int, fdatasync, (int fd), (fd), "fsync", EIO)
ON_FD(int, syncfs, (int fd), (fd), "syncfs", EIO)
ON_FD(int, ftruncate64, (int fd, off_t n), (fd, n), "truncate", ENOSPC)
ON_FD(int, fallocate, (int fd, int m, off_t at, off_t n), (fd, m, at, n), "fallocate", ENOSPC)
ON_FD(int, fallocate64, (int fd, int m, off_t at, off_t n), (fd, m, at, n), "fallocate", ENOSPC)
ON_FD(int, flock, (int fd, int how), (fd, how), "flock", ENOLCK)
NEW_FD(socket, (int domain, int type, int protocol), (domain, type, protocol), family(domain))
NEW_FD(socketpair, (int domain, int type, int protocol, int fds[2]), (domain, type, protocol, fds), "")
NEW_FD(accept4, (int fd, __SOCKADDR_ARG from, socklen_t *l, int f), (fd, from, l, f), "")
NEW_FD(pipe2, (int fds[2], int f), (fds, f), "")
NEW_FD(eventfd, (unsigned n, int f), (n, f), "")
NEW_FD(epoll_create1, (int f), (f), "")
NEW_FD(timerfd_create, (int clock, int f), (clock, f), "")
