/* Adds the delays of real disks and networks, for delays.py.
 *
 *     delay links CONTROL FD...      forward packets between the TUN devices of the hosts, after a delay
 *     delay disk CONTROL COMMAND...  run COMMAND, whose syncs take a fixed time and do not reach the disk
 *     delay durable-disk ...         the same, but each sync is performed after the delay
 *
 * CONTROL is a file with the two delays, which may change at any time. Syncs are intercepted with seccomp, because
 * LD_PRELOAD has no effect on a Go program. That needs Linux 5.19.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define MAX_HOSTS 8
#define CONCURRENT_SYNCS 6

static volatile struct { int64_t one_way_us, sync_us; } *control;
static int listener, response_flags;

static int fail(const char *operation) {
    perror(operation);
    return 1;
}

static int64_t now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

/* Forwards IPv4 packets. The last byte of an address is the number of its host, counting from 1. */
static _Noreturn void delay_links(int hosts, char **descriptors) {
    struct packet { struct packet *next; int64_t due_us; int to, size; char data[]; } *first = NULL, *last = NULL;
    static char data[65536];
    struct pollfd tun[MAX_HOSTS];
    prctl(PR_SET_TIMERSLACK, 1);
    for (int n = 0; n < hosts; n++) tun[n] = (struct pollfd){.fd = atoi(descriptors[n]), .events = POLLIN};
    for (;;) {
        int64_t now = now_us();
        for (struct packet *packet; (packet = first) && packet->due_us <= now; free(packet)) {
            if (write(tun[packet->to].fd, packet->data, packet->size) < 0) perror("dropping a packet");
            first = packet->next;
        }
        int64_t wait_us = first ? first->due_us - now : 1000000;
        ppoll(tun, hosts, &(struct timespec){wait_us / 1000000, wait_us % 1000000 * 1000}, NULL);
        for (int from = 0, size; from < hosts; from++)
            while (tun[from].revents && (size = read(tun[from].fd, data, sizeof data)) > 0) {
                int to = data[19] - 1;
                if (data[0] >> 4 != 4 || to < 0 || to >= hosts) continue;
                struct packet *packet = malloc(sizeof *packet + size);
                *packet = (struct packet){NULL, now_us() + control->one_way_us, to, size};
                memcpy(packet->data, data, size);
                *(first ? &last->next : &first) = packet;
                last = packet;
            }
    }
}

static void *complete_syncs(void *unused) {
    static pthread_mutex_t receiving = PTHREAD_MUTEX_INITIALIZER;
    for (;;) {
        struct seccomp_notif call = {0};
        pthread_mutex_lock(&receiving);
        int failed = ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call);
        pthread_mutex_unlock(&receiving);
        if (failed) continue;
        usleep(control->sync_us);
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &(struct seccomp_notif_resp){.id = call.id, .flags = response_flags});
    }
    return unused;
}

/* Becomes `command`. A child process completes its syncs after the delay. */
static int delay_disk(char **command) {
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV | SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); /* Without this, only root may install a filter. */
    if ((listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program)) < 0) return fail("seccomp");
    pid_t parent = getpid();
    if (fork()) {
        execvp(command[0], command);
        return fail(command[0]);
    }
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent) return 0; /* The command has already ended. */
    prctl(PR_SET_TIMERSLACK, 1);
    pthread_t thread;
    for (int n = 1; n < CONCURRENT_SYNCS; n++) pthread_create(&thread, NULL, complete_syncs, NULL);
    complete_syncs(NULL);
    return 0;
}

int main(int argc, char **argv) {
    int is_links = argc > 1 && !strcmp(argv[1], "links");
    if (argc < 4 || (is_links && argc - 3 > MAX_HOSTS)) {
        fputs("usage: delay links CONTROL FD... | delay [durable-]disk CONTROL COMMAND...\n", stderr);
        return 2;
    }
    control = mmap(NULL, sizeof *control, PROT_READ, MAP_SHARED, open(argv[2], O_RDONLY | O_CLOEXEC), 0);
    if (control == MAP_FAILED) return fail(argv[2]);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (is_links) delay_links(argc - 3, argv + 3);
    if (!strcmp(argv[1], "durable-disk")) response_flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE;
    return delay_disk(argv + 3);
}
