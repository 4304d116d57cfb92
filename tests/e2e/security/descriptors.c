// Passes a directory descriptor over a Unix socket.
//
//   descriptors receive SOCKET    answers each sender with whether /etc/shadow opens through its descriptor
//   descriptors send SOCKET       sends the root directory, and prints the answer
//   descriptors probe             prints which ways to a socket are open
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

static int check(int result, const char *step) {
    if (result < 0) {
        perror(step);
        exit(1);
    }
    return result;
}

static void probe(void) {
    int pair[2];
    char parameters[120] = {0};
    if (socket(AF_INET, SOCK_STREAM, 0) >= 0) printf("tcp ");
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair) >= 0) printf("stream-pair ");
    if (socket(AF_UNIX, SOCK_STREAM, 0) >= 0) printf("unix ");
    if (syscall(SYS_socket, AF_UNIX | 1L << 32, SOCK_STREAM, 0) >= 0) printf("upper-bits ");
    if (socketpair(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0, pair) >= 0) printf("datagram-pair ");
    if (socketpair(AF_UNIX, SOCK_RAW, 0, pair) >= 0) printf("raw-pair ");
    if (syscall(SYS_io_uring_setup, 1, parameters) >= 0) printf("io_uring ");
    puts("end");
}

int main(int argc, char **argv) {
    if (argc == 2) {
        probe();
        return 0;
    }
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    strncpy(address.sun_path, argv[2], sizeof address.sun_path - 1);
    char text[32] = {0};
    union { struct cmsghdr header; char bytes[CMSG_SPACE(sizeof(int))]; } control;
    struct iovec data = {text, 1};
    struct msghdr message = {.msg_iov = &data, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
    int *descriptor = (int *)CMSG_DATA(&control.header);
    int own = check(socket(AF_UNIX, SOCK_STREAM, 0), "socket");

    if (strcmp(argv[1], "send") == 0) {
        control.header = (struct cmsghdr){CMSG_LEN(sizeof(int)), SOL_SOCKET, SCM_RIGHTS};
        *descriptor = check(open("/", O_PATH), "open");
        check(connect(own, (struct sockaddr *)&address, sizeof address), "connect");
        check(sendmsg(own, &message, 0), "sendmsg");
        check(read(own, text, sizeof text - 1), "read");
        puts(text);
        return 0;
    }
    umask(0);
    unlink(address.sun_path);
    check(bind(own, (struct sockaddr *)&address, sizeof address), "bind");
    check(listen(own, 8), "listen");
    for (;;) {
        int peer = check(accept(own, NULL, NULL), "accept");
        check(recvmsg(peer, &message, 0), "recvmsg");
        dprintf(peer, openat(*descriptor, "etc/shadow", O_RDONLY) >= 0 ? "opened" : "received");
    }
}
