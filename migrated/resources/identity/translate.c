/* Runs inside a process. It gives each file the identity that it has at home, in place of the stat(2) system calls, and
 * decides whether an interrupted call is to be repeated.
 *
 * Freestanding and position independent. call_hooks.py redirects the calls here and writes the table, which is empty at
 * home. `translate` does what Identities.at_home in core/devices.py does. The code takes no lock and preserves the
 * registers that a system call preserves, so it may run in any thread and in a signal handler. The process may move
 * between any two instructions, so a call is repeated unless the table's generation has stayed the same.
 */
enum { STAT = 4, FSTAT = 5, LSTAT = 6, NEWFSTATAT = 262, STATX = 332, EINTR = 4 };
enum { STATFS = 137, FSTATFS = 138, FUSE_MAGIC = 0x65735546, O_PATH = 010000000, O_CLOEXEC = 02000000 };
enum { OPEN = 2, CLOSE = 3, POLL = 7, SENDMSG = 46, FCNTL = 72, OPENAT = 257 };
enum { O_WRONLY = 1, O_RDWR = 2, O_NONBLOCK = 04000, AT_FDCWD = -100 };
enum { F_GETFL = 3, F_SETLKW = 7, F_OFD_SETLKW = 38, MSG_DONTWAIT = 0x40, POLLOUT = 4 };
enum { TYPE = 0170000, DIRECTORY = 0040000, FIFO = 0010000 };
enum { ATIME_BITS = 35, MINOR_BITS = 20, DEVICE_SHIFT = 44 }; /* as in core/devices.py */
#define PASS_MARK 0x6F4D6F7370617373                          /* as in core/syscall_rules.py */

typedef unsigned long word;
struct row { word device, inode, home_device, home_inode; };
struct table { word generation, served, asks, count; struct row rows[]; };
struct registers { long rax, rdi, rsi, rdx, r10, r8, r9; };
struct stat { word device, inode, links; unsigned mode, owners[3]; word sizes[4]; long atime, rest[8]; };
struct statx { unsigned head[7]; unsigned short mode; word inode, sizes[3]; long atime, times[8]; unsigned major, minor; };

#pragma GCC visibility push(hidden)
extern const volatile struct table table;

static long call(const struct registers *asked, long mark) {
    register long r10 __asm__("r10") = asked->r10, r8 __asm__("r8") = asked->r8, r9 __asm__("r9") = mark;
    long result = asked->rax;
    __asm__ volatile("syscall" : "+a"(result) : "D"(asked->rdi), "S"(asked->rsi), "d"(asked->rdx), "r"(r10), "r"(r8), "r"(r9)
                     : "rcx", "r11", "memory");
    return result;
}

/* Linux has 12 bits for a major number and 20 for a minor one. */
static word make_device(word major, word minor) { return (minor & 0xff) | major << 8 | (minor & ~0xffUL) << 12; }

/* Returns 0 if only the guest shim can tell the file's identity. */
static int translate(word *device, word *inode, long *atime, unsigned mode) {
    if (*device == table.served) {
        long plain = (long)((word)*atime << (64 - ATIME_BITS)) >> (64 - ATIME_BITS);
        word tag = ((word)*atime - plain) >> ATIME_BITS;
        if (tag) {
            *atime = plain;
            *device = make_device(tag >> MINOR_BITS, tag & ((1 << MINOR_BITS) - 1));
            if ((mode & TYPE) == DIRECTORY) *inode ^= (*device & 0xffff) << DEVICE_SHIFT;
            return 1;
        }
    }
    for (const volatile struct row *row = table.rows; row < table.rows + table.count; row++) {
        if (row->device != *device || (row->inode && row->inode != *inode)) continue;
        *device = row->home_device;
        if (row->inode) *inode = row->home_inode;
        return 1;
    }
    return !table.asks;
}

static int translate_result(const struct registers *asked) {
    if (asked->rax != STATX) {
        struct stat *status = (void *)(asked->rax == NEWFSTATAT ? asked->rdx : asked->rsi);
        return translate(&status->device, &status->inode, &status->atime, status->mode);
    }
    struct statx *status = (void *)asked->r8;
    word device = make_device(status->major, status->minor);
    int is_known = translate(&device, &status->inode, &status->atime, status->mode);
    status->major = device >> 8 & 0xfff, status->minor = (device & 0xff) | (device >> 12 & ~0xffUL);
    return is_known;
}

/* statfs(2) is never intercepted, since every program with libselinux makes it. For a file of home, the guest shim's
 * answer to fstatfs(2) replaces the result. */
static long file_system_as_at_home(const struct registers *asked) {
    if (*(long *)asked->rsi != FUSE_MAGIC) return 0;
    long fd = call(&(struct registers){.rax = OPEN, .rdi = asked->rdi, .rsi = O_PATH | O_CLOEXEC}, PASS_MARK);
    if (fd < 0) return fd == -EINTR ? fd : 0;
    long result = call(&(struct registers){.rax = FSTATFS, .rdi = fd, .rsi = asked->rsi}, 0);
    call(&(struct registers){.rax = CLOSE, .rdi = fd}, PASS_MARK);
    return result;
}

__attribute__((used)) static long status_as_at_home(const struct registers *asked) {
    long result;
    word generation;
    do {
        generation = table.generation;
        result = call(asked, PASS_MARK);
        if (result || !(table.count || table.asks)) continue;
        if (asked->rax == STATFS) result = file_system_as_at_home(asked);
        else if (!translate_result(asked)) result = call(asked, 0);
    } while (result == -EINTR || generation != table.generation);
    return result;
}

/* On a host, an open for writing can block only at a FIFO: a jail has no device that makes it wait. */
static int opens_promptly(long directory, long path, long flags) {
    if (flags & O_NONBLOCK) return 1;
    if (!table.count || !(flags & (O_WRONLY | O_RDWR))) return 0;
    struct stat status;
    status.mode = 0;
    struct registers asked = {.rax = NEWFSTATAT, .rdi = directory, .rsi = path, .rdx = (long)&status};
    while (call(&asked, PASS_MARK) == -EINTR) continue;
    return flags & O_RDWR || (status.mode & TYPE) != FIFO;
}

/* A call that may block has failed with EINTR. Returns its number if it would not have blocked, and else -EINTR. */
__attribute__((used)) static long repeat_unless_blocked(const struct registers *asked) {
    int is_prompt;
    if (asked->rax == OPEN) {
        is_prompt = opens_promptly(AT_FDCWD, asked->rdi, asked->rsi);
    } else if (asked->rax == OPENAT) {
        is_prompt = opens_promptly(asked->rdi, asked->rsi, asked->rdx);
    } else if (asked->rax == FCNTL) {
        is_prompt = (int)asked->rsi != F_SETLKW && (int)asked->rsi != F_OFD_SETLKW;
    } else {
        struct { int fd; short wanted, found; } room = {asked->rdi, POLLOUT, 0};
        long ready;
        do ready = call(&(struct registers){.rax = POLL, .rdi = (long)&room, .rsi = 1}, PASS_MARK);
        while (ready == -EINTR);
        is_prompt = ready > 0 || (asked->rax == SENDMSG ? asked->rdx : asked->r10) & MSG_DONTWAIT ||
                    call(&(struct registers){.rax = FCNTL, .rdi = asked->rdi, .rsi = F_GETFL}, PASS_MARK) & O_NONBLOCK;
    }
    return is_prompt ? asked->rax : -EINTR;
}

#define WITH_REGISTERS(function)                                                       \
    __asm__("push %r9; push %r8; push %r10; push %rdx; push %rsi; push %rdi; push %rax\n" \
            "mov %rsp, %rdi; call " #function "\n"                                      \
            "pop %rcx; pop %rdi; pop %rsi; pop %rdx; pop %r10; pop %r8; pop %r9; ret")

/* Called in place of the instruction `syscall`. */
__attribute__((naked)) void stat_call(void) { WITH_REGISTERS(status_as_at_home); }

/* Called after a system call that has failed with EINTR, with its number in rax. */
__attribute__((naked)) void interrupted(void) { WITH_REGISTERS(repeat_unless_blocked); }
