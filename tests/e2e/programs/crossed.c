/* `crossed CAUSE STATE` enters a state, and in it does what causes a recall.  It runs in a folder of its own.
 *
 * It says "ready PID" and waits for a line.  At the end it says where it was before and after the cause, and the errno
 * of the cause.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/netlink.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/shm.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(holds) ((holds) ? (void)0 : (dprintf(1, "line %d: %m\n", __LINE__), _exit(1)))
#define COUNT(array) (sizeof(array) / sizeof *(array))
enum { THREADS = 4, PAUSE_US = 20000, PAGE = 4096 };

static volatile char *dormant;
static long (*cause)(void);
static atomic_int is_begun, is_done;
static char task_stack[1 << 16];

static const char *place(void) {
    char status[PAGE] = {0};
    int fd = open("/proc/self/status", O_RDONLY);
    CHECK(read(fd, status, sizeof status - 1) > 0 && close(fd) == 0);
    return strstr(status, "Seccomp:\t0") ? "home" : "away";
}

/* The causes.  Each returns a negative number with errno, or any other. */

static long watch(void) { return inotify_init(); }
static long netlink(void) { return socket(AF_NETLINK, SOCK_RAW, NETLINK_ROUTE); }
static long outside_process(void) { return getpgid(1); }
static long system_v(void) { return shmget(0x6F6D6F73, 1, 0); }
static long message_queue(void) { return syscall(SYS_mq_open, "absent", O_RDONLY, 0, NULL); }
static long io_uring(void) { return syscall(SYS_io_uring_setup, 0, NULL); }
static long precaution(void) { return prctl(PR_GET_SECCOMP); }
static long device(void) { return open("/dev/ptmx", O_RDWR | O_NOCTTY); }
static long new_device(void) { return open("/dev/ptmx/new", O_RDWR | O_CREAT, 0600); }
static long hpc_tree(void) { return access("/run/openmosix/hpc/admin", F_OK); }
static long sysfs_status(void) { return stat("/sys/class/net/lo/mtu", &(struct stat){0}); }
static long sysfs_below(void) { return openat(open("/sys/class/net", O_PATH), "lo/mtu", O_RDONLY); }
static long ofd_lock(void) { return fcntl(open("own", O_RDONLY), F_OFD_SETLK, &(struct flock){.l_type = F_RDLCK}); }
static long dormant_memory(void) { return dormant[0] = 1; }

static volatile char *mapped(const char *path) {
    char *memory = mmap(NULL, 1, PROT_READ | PROT_WRITE, MAP_SHARED, open(path, O_RDWR), 0);
    CHECK(memory != MAP_FAILED);
    return memory;
}

static long used_file(void) { return mapped("../used")[0]; }

static long opened_file(void) {
    volatile char *memory = mapped("own");
    mkdir("mapped", 0700); /* the test then writes to the file */
    while (!memory[0]) usleep(PAUSE_US);
    return 0;
}

/* The states.  Each calls `act` once. */

static int act(void *unused) {
    (void)unused;
    const char *before = place();
    is_begun = 1;
    int error = cause() < 0 ? errno : 0;
    char line[64];
    CHECK(write(1, line, snprintf(line, sizeof line, "%s %s %d\n", before, place(), error)) > 0);
    is_done = 1;
    return 0;
}

static void reap(pid_t child) {
    int status;
    CHECK(child > 0 && waitpid(child, &status, __WALL) == child && status == 0);
}

static void in_task(int (*work)(void *), int flags) { reap(clone(work, task_stack + sizeof task_stack, flags, NULL)); }
static void alone(void) { act(NULL); }
static void in_child(void) { in_task(act, SIGCHLD); }
static void in_vfork(void) { in_task(act, CLONE_VM | CLONE_VFORK | SIGCHLD); }
static void shared_memory(void) { in_task(act, CLONE_VM | CLONE_UNTRACED); }
static void shared_descriptors(void) { in_task(act, CLONE_FILES | SIGCHLD); }
static void waiting_parent(void) { in_task(act, CLONE_VFORK | SIGCHLD); }
static void on_signal(int number) { act(&number); }
static void in_handler(void) { CHECK(signal(SIGUSR1, on_signal) != SIG_ERR && raise(SIGUSR1) == 0); }

static void *follow(void *unused) {
    while (!is_begun) usleep(PAUSE_US / 10);
    CHECK(cause() >= 0 || errno != EINTR);
    return unused;
}

static void threads(void) {
    pthread_t others[THREADS];
    for (int i = 0; i < THREADS; i++) CHECK(pthread_create(&others[i], NULL, follow, NULL) == 0);
    act(NULL);
    for (int i = 0; i < THREADS; i++) CHECK(pthread_join(others[i], NULL) == 0);
}

static atomic_int is_in_vfork;

static int sleep_until_done(void *unused) {
    is_in_vfork = 1;
    while (!is_done) CHECK(usleep(PAUSE_US) == 0);
    return unused != NULL;
}

/* Its result depends on the flags, and on a general and a vector register, at every instruction. */
static int count_until_done(void *unused) {
    unsigned long turns = 0, carries = 0;
    double sum = 0;
    is_in_vfork = 1;
    for (; !is_done; turns++, sum++)
        __asm__ volatile("stc; .rept 100; nop; .endr; adc $0, %0" : "+r"(carries), "+x"(sum) : : "cc");
    return unused != NULL || carries != turns || sum != turns;
}

static void *vfork_of(void *work) {
    in_task(work, CLONE_VM | CLONE_VFORK | SIGCHLD);
    return NULL;
}

static void beside(int (*work)(void *)) {
    pthread_t parent;
    CHECK(pthread_create(&parent, NULL, vfork_of, work) == 0);
    while (!is_in_vfork) usleep(PAUSE_US);
    act(NULL);
    CHECK(pthread_join(parent, NULL) == 0);
}

static void beside_vfork(void) { beside(sleep_until_done); }
static void beside_busy_vfork(void) { beside(count_until_done); }

static void with_dormant_memory(void) {
    act(NULL);
    dormant[0] = 1;
}

/* The recall for an openMosix command is tried once.  The test makes it fail, and then sends a line. */
static void after_failure(void) {
    CHECK(getsid(MARKER_PID) < 0);
    dprintf(1, "%d\n", errno);
    getchar();
    act(NULL);
}

#define NAMED(function) {#function, function}
static const struct { const char *name; long (*run)(void); } causes[] = {
    NAMED(watch), NAMED(netlink), NAMED(outside_process), NAMED(system_v), NAMED(message_queue), NAMED(io_uring),
    NAMED(precaution), NAMED(device), NAMED(new_device), NAMED(hpc_tree), NAMED(sysfs_status), NAMED(sysfs_below),
    NAMED(ofd_lock), NAMED(dormant_memory), NAMED(used_file), NAMED(opened_file),
};
static const struct { const char *name; void (*run)(void); } states[] = {
    NAMED(alone), NAMED(threads), NAMED(in_child), NAMED(in_handler), NAMED(in_vfork), NAMED(beside_vfork),
    NAMED(beside_busy_vfork), NAMED(shared_memory), NAMED(shared_descriptors), NAMED(waiting_parent),
    NAMED(with_dormant_memory), NAMED(after_failure),
};

/* The job is a child, whose parent stays at home and checks that its store has arrived. */
static void share_memory_with_parent(void) {
    dormant = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pid_t job = fork();
    if (job == 0) return;
    reap(job);
    exit(dormant[0] != 1);
}

int main(int argc, char **argv) {
    void (*state)(void) = NULL;
    CHECK(argc == 3);
    for (size_t i = 0; i < COUNT(causes); i++) cause = strcmp(argv[1], causes[i].name) ? cause : causes[i].run;
    for (size_t i = 0; i < COUNT(states); i++) state = strcmp(argv[2], states[i].name) ? state : states[i].run;
    CHECK(cause && state);
    if (cause == dormant_memory || state == with_dormant_memory) share_memory_with_parent();
    dprintf(1, "ready %d\n", getpid());
    getchar();
    state();
    return 0;
}
