// A server and its clients for the tests of service names. It is written in C so that it can be linked against glibc and musl.
//
//   probe serve PORT                   sends a line that identifies the task, then echoes
//   probe shell PORT                   runs a shell on each connection
//   probe now                          prints the monotonic clock, which all simulated hosts share, in microseconds
//   probe resolve NAME                 prints the addresses of a name
//   probe aaaa NAME                    prints the response code and the number of answers of an AAAA query
//   probe junk COUNT                   sends malformed queries to the name server
//   probe get NAME PORT                prints the server's line
//   probe pipe NAME PORT               connects standard input and output to the server
//   probe bulk NAME PORT BYTES         sends data, verifies the echo, and prints the microseconds that this took
//   probe rtt NAME PORT MILLIS         prints the mean round trip in microseconds
//   probe rate NAME PORT MILLIS        prints the number of new connections per second from RATE_THREADS threads
//   probe await NAME PORT              prints "waiting", and then the time at which connecting first succeeds
//   probe load NAME PORT PAUSE HOLD    opens a connection every PAUSE ms and uses it for HOLD ms, until standard input ends
//
// Every client resolves its name once. A failure prints "STEP: REASON" and exits with 1.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <resolv.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

enum { LINE = 512, CHUNK = 65536, PERIOD = 251, TIMEOUT_SECONDS = 30, RATE_THREADS = 4, AWAIT_PAUSE_MICROS = 25000 };

static struct sockaddr_in server;
static char greeting[LINE];
static unsigned char pattern[CHUNK + PERIOD];
static long amount;
static atomic_long threads, completed;

static long now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec * 1000000 + time.tv_nsec / 1000;
}

static const char *reason(void) { return errno ? strerror(errno) : "end of stream"; }

static void fail(const char *step) {
  printf("%s: %s\n", step, reason());
  exit(1);
}

static void spawn(void *(*run)(void *), long argument) {
  pthread_t thread;
  pthread_attr_t attributes;
  pthread_attr_init(&attributes);
  pthread_attr_setstacksize(&attributes, 4 * CHUNK);
  pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
  threads++;
  if ((errno = pthread_create(&thread, &attributes, run, (void *)argument))) fail("thread");
}

static void join(void) {
  while (threads) usleep(1000);
}

static int write_all(int fd, const void *bytes, long length) {
  for (long done = 0, step; done < length; done += step)
    if ((step = write(fd, (const char *)bytes + done, length - done)) < 0) return 0;
  return 1;
}

// The peer must send nothing after the line.
static int read_line(int fd, char *line) {
  for (long length = 0, step;;) {
    errno = 0;
    if ((step = read(fd, line + length, LINE - 1 - length)) <= 0) return 0;
    length += step;
    if (line[length - 1] == '\n') return line[length - 1] = 0, 1;
  }
}

static int echo(int fd) {
  char line[LINE];
  return write_all(fd, "ping\n", 5) && read_line(fd, line) && !strcmp(line, "ping");
}

static int new_socket(void) {
  int fd = socket(AF_INET, SOCK_STREAM, 0), on = 1;
  if (fd < 0) fail("socket");
  setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
  return fd;
}

static int dial(int fd) {
  struct timeval timeout = {TIMEOUT_SECONDS, 0};
  setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
  setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
  return !connect(fd, (struct sockaddr *)&server, sizeof server);
}

static int open_connection(char *line) {
  int fd = new_socket();
  if (!dial(fd)) fail("connect");
  if (!read_line(fd, line)) fail("read");
  return fd;
}

static int listen_on(const char *port) {
  struct sockaddr_in address = {AF_INET, htons(atoi(port))};
  int fd = new_socket(), on = 1;
  setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  if (bind(fd, (struct sockaddr *)&address, sizeof address) || listen(fd, 1024)) fail("listen");
  signal(SIGTERM, _exit);
  return fd;
}

static void *answer(void *argument) {
  char buffer[CHUNK];
  long fd = (long)argument, length;
  if (write_all(fd, greeting, strlen(greeting)))
    while ((length = read(fd, buffer, sizeof buffer)) > 0 && write_all(fd, buffer, length)) {}
  close(fd);
  return NULL;
}

static const char *variable(const char *name) { return getenv(name) ? getenv(name) : "0"; }

static void serve(int listener) {
  snprintf(greeting, LINE, "%s/%s/%s %s %s %s %s\n", variable("MINIJOB_NAMESPACE"), variable("MINIJOB_JOB"),
           variable("MINIJOB_GROUP"), variable("MINIJOB_ALLOC_INDEX"), variable("MINIJOB_NODE_NAME"),
           variable("VERSION"), variable("MINIJOB_ALLOC_ID"));
  for (long fd;;)
    if ((fd = accept(listener, NULL, NULL)) >= 0) spawn(answer, fd);
}

static void shell(int listener) {
  signal(SIGCHLD, SIG_IGN);
  for (int fd;; close(fd)) {
    if ((fd = accept(listener, NULL, NULL)) < 0 || fork()) continue;
    signal(SIGCHLD, SIG_DFL);
    close(listener);
    for (int to = 0; to < 3; to++) dup2(fd, to);
    execl("/bin/sh", "sh", NULL);
    fail("exec");
  }
}

// Asks for both address families, as most programs do.
static struct addrinfo *resolve(const char *name, const char *port) {
  struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found;
  int code = getaddrinfo(name, port, &hints, &found);
  if (!code) return found;
  printf("resolve: %s\n", code == EAI_NONAME || code == EAI_NODATA ? "not found" : gai_strerror(code));
  exit(1);
}

static void print_addresses(struct addrinfo *found) {
  for (char text[LINE]; found; found = found->ai_next)
    if (!getnameinfo(found->ai_addr, found->ai_addrlen, text, LINE, NULL, 0, NI_NUMERICHOST)) puts(text);
}

static void aaaa(const char *name) {
  unsigned char query[LINE], response[LINE];
  int length = res_mkquery(0, name, C_IN, T_AAAA, NULL, 0, NULL, query, LINE);
  if (res_send(query, length, response, LINE) < 12) fail("query");
  printf("rcode=%d answers=%d\n", response[3] & 15, response[6] << 8 | response[7]);
}

// Corrupts and truncates a valid query, so that the packets get past the first checks of a parser.
static void junk(long count) {
  unsigned char packet[LINE];
  int fd = socket(AF_INET, SOCK_DGRAM, 0);
  res_init();
  for (long sent = 0; sent < count; sent++) {
    int length = res_mkquery(0, "web.default.internal", C_IN, T_A, NULL, 0, NULL, packet, LINE);
    for (int left = rand() % 4; left >= 0; left--) packet[rand() % length] = rand() % 2 ? 0xc0 : rand();
    if (rand() % 4 == 0) length = rand() % length;
    if (sendto(fd, packet, length, 0, (struct sockaddr *)_res.nsaddr_list, sizeof server) < 0) fail("send");
    if (sent % 20 == 0) usleep(1000);
  }
}

static void relay(int fd) {
  struct pollfd ends[] = {{0, POLLIN}, {fd, POLLIN}};
  for (char buffer[LINE]; poll(ends, 2, -1) > 0;) {
    int from = ends[1].revents ? fd : 0;
    errno = 0;
    long length = read(from, buffer, LINE);
    if (length <= 0 && from == 0) return;
    if (length <= 0 || !write_all(from ? 1 : fd, buffer, length)) fail("relay");
  }
}

static void *send_pattern(void *fd) {
  for (long sent = 0; sent < amount; sent += CHUNK)
    if (!write_all((long)fd, pattern + sent % PERIOD, amount - sent < CHUNK ? amount - sent : CHUNK)) fail("write");
  shutdown((long)fd, SHUT_WR);
  return NULL;
}

static void bulk(int fd) {
  static char buffer[CHUNK];
  long start = now(), received = 0, length;
  for (size_t at = 0; at < sizeof pattern; at++) pattern[at] = at % PERIOD;
  spawn(send_pattern, fd);
  for (; errno = 0, (length = read(fd, buffer, CHUNK)) > 0; received += length)
    if (memcmp(buffer, pattern + received % PERIOD, length)) errno = EBADMSG, fail("compare");
  if (length < 0 || received != amount) fail("read");
  printf("%ld\n", now() - start);
}

static void rtt(int fd) {
  long start = now(), count = 0;
  for (; now() - start < amount * 1000; count++)
    if (!echo(fd)) fail("echo");
  printf("%.1f\n", (double)(now() - start) / count);
}

static void *reconnect(void *end) {
  for (char line[LINE]; now() < (long)end; completed++) close(open_connection(line));
  threads--;
  return NULL;
}

static void rate(void) {
  long start = now();
  for (int left = RATE_THREADS; left; left--) spawn(reconnect, start + amount * 1000);
  join();
  printf("%.1f\n", completed * 1e6 / (now() - start));
}

static void await_open(void) {
  puts("waiting");
  for (;; usleep(AWAIT_PAUSE_MICROS)) {
    int fd = new_socket(), is_open = dial(fd);
    close(fd);
    if (is_open) break;
  }
  printf("%ld\n", now());
}

// Prints "START END ok LINE" or "START END failed STEP: REASON".
static void *use_connection(void *unused) {
  char line[LINE];
  long start = now();
  int fd = new_socket();
  const char *failed = !dial(fd) ? "connect" : !read_line(fd, line) ? "read" : NULL;
  if (!failed && (usleep(amount * 1000), !echo(fd))) failed = "echo";
  if (failed) printf("%ld %ld failed %s: %s\n", start, now(), failed, reason());
  else printf("%ld %ld ok %s\n", start, now(), line);
  close(fd);
  threads--;
  return unused;
}

static void load(int pause) {
  struct pollfd input = {0, POLLIN};
  do spawn(use_connection, 0);
  while (!poll(&input, 1, pause));
  join();
}

static void client(const char *mode, char **args) {
  char line[LINE];
  memcpy(&server, resolve(args[0], args[1])->ai_addr, sizeof server);
  amount = args[2] ? atol(args[2]) : 0;
  if (!strcmp(mode, "rate")) return rate();
  if (!strcmp(mode, "await")) return await_open();
  if (!strcmp(mode, "load")) return amount = atol(args[3]), load(atoi(args[2]));
  int fd = open_connection(line);
  if (!strcmp(mode, "bulk")) return bulk(fd);
  if (!strcmp(mode, "rtt")) return rtt(fd);
  puts(line);
  if (!strcmp(mode, "pipe")) relay(fd);
}

int main(int count, char **args) {
  const char *mode = count > 1 ? args[1] : "";
  setvbuf(stdout, NULL, _IOLBF, 0);
  signal(SIGPIPE, SIG_IGN);
  if (!strcmp(mode, "now")) printf("%ld\n", now());
  else if (count > 3) client(mode, args + 2);
  else if (count < 3) errno = EINVAL, fail("arguments");
  else if (!strcmp(mode, "serve")) serve(listen_on(args[2]));
  else if (!strcmp(mode, "shell")) shell(listen_on(args[2]));
  else if (!strcmp(mode, "resolve")) print_addresses(resolve(args[2], NULL));
  else if (!strcmp(mode, "aaaa")) aaaa(args[2]);
  else if (!strcmp(mode, "junk")) junk(atol(args[2]));
  else errno = EINVAL, fail("arguments");
  return 0;
}
