/* Faults for the block devices of the emulated machine that its shell cannot cause.
 *
 *   faults signals FILE ROUNDS   writes, syncs and verifies FILE while a timer sends signals
 *   faults drop PID              shuts down that process's NBD client sockets, as the kernel's driver does after an error
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/un.h>
#include <unistd.h>

/* Many times a socket's buffer, so that the driver waits in the middle of a request. */
#define FILE_BYTES (2 << 20)
#define NBD_PORT 10809
#define DESCRIPTORS_MAX 1024

static char written[FILE_BYTES];
static char found[FILE_BYTES] __attribute__((aligned(4096)));

static void ignore(int number) { (void)number; }

static int write_with_signals(const char *path, int rounds) {
    struct itimerval timer = {.it_interval.tv_usec = 20000, .it_value.tv_usec = 20000};
    int file = open(path, O_WRONLY | O_CREAT, 0600);
    int direct = open(path, O_RDONLY | O_DIRECT);
    if (file < 0 || direct < 0) err(1, "%s", path);
    signal(SIGALRM, ignore);
    setitimer(ITIMER_REAL, &timer, NULL);
    for (int round = 0; round < rounds; round++) {
        for (int sector = 0; sector < FILE_BYTES / 512; sector++) {
            int stamp[] = {getpid(), round, sector};
            memcpy(written + sector * 512, stamp, sizeof stamp);
        }
        if (pwrite(file, written, FILE_BYTES, 0) != FILE_BYTES || fsync(file)) err(1, "writing %s", path);
        if (pread(direct, found, FILE_BYTES, 0) != FILE_BYTES) err(1, "reading %s", path);
        if (memcmp(written, found, FILE_BYTES)) errx(1, "%s has other data in round %d", path, round);
    }
    return 0;
}

/* `map` connects to the NBD port, and the daemon to unix sockets on which it listens itself. */
static int is_nbd_client(int socket, int pid) {
    union {
        struct sockaddr any;
        struct sockaddr_in tcp;
        struct sockaddr_un local;
    } peer = {.local = {0}};
    struct ucred server;
    socklen_t bytes = sizeof peer, server_bytes = sizeof server;
    if (getpeername(socket, &peer.any, &bytes)) return 0;
    if (peer.any.sa_family == AF_INET) return ntohs(peer.tcp.sin_port) == NBD_PORT;
    if (peer.any.sa_family != AF_UNIX || !peer.local.sun_path[0]) return 0;
    return !getsockopt(socket, SOL_SOCKET, SO_PEERCRED, &server, &server_bytes) && server.pid == pid;
}

static int drop_sockets(int pid) {
    int process = syscall(SYS_pidfd_open, pid, 0);
    int dropped = 0;
    if (process < 0) err(1, "process %d", pid);
    for (int number = 0; number < DESCRIPTORS_MAX; number++) {
        int copy = syscall(SYS_pidfd_getfd, process, number, 0);
        if (copy < 0) continue;
        dropped += is_nbd_client(copy, pid) && !shutdown(copy, SHUT_RDWR);
        close(copy);
    }
    if (!dropped) errx(1, "process %d has no NBD client socket", pid);
    return 0;
}

int main(int count, char **words) {
    if (count == 4 && !strcmp(words[1], "signals")) return write_with_signals(words[2], atoi(words[3]));
    if (count == 3 && !strcmp(words[1], "drop")) return drop_sockets(atoi(words[2]));
    errx(2, "usage: faults signals FILE ROUNDS | faults drop PID");
}
