/* Runs inside a process. It gives each file the identity that it has at home, in place of the stat(2) system calls, and
 * repeats the calls that have failed with EINTR only because they were intercepted. It also applies the flags of home's
 * mounts, corrects the offsets of logs, has the guest shim examine the lookups that no mount in the jail can cover, and
 * tells the guest shim before the process changes to another output, or takes an input for empty.
 *
 * Freestanding and position independent. call_hooks.py redirects the calls here and writes the table, which is empty at
 * home. `translate` does what Identities.at_home in core/devices.py does. The code takes no lock and preserves the
 * registers that a system call preserves, so it may run in any thread and in a signal handler. The process may move
 * between any two instructions, so a call is repeated unless the table's generation has stayed the same.
 */
#include "call_number.h"

enum { STAT = 4, FSTAT = 5, LSTAT = 6, NEWFSTATAT = 262, STATX = 332, STATFS = 137, FSTATFS = 138, RT_SIGACTION = 13 };
enum { OPEN = 2, CLOSE = 3, POLL = 7, IOCTL = 16, EXECVE = 59, FCNTL = 72, FLOCK = 73, CREAT = 85, OPENAT = 257 };
enum { WRITEV = 20, LSEEK = 8, SEEK_SET = 0, SEEK_CUR = 1, SEEK_END = 2, STDERR = 2, O_APPEND = 02000 };
enum { AT_EMPTY_PATH = 0x1000, AT_STATX_DONT_SYNC = 0x4000 };
enum { CONNECT = 42, SENDTO = 44, SENDMSG = 46, SENDMMSG = 307 };
enum { MMAP = 9, ACCESS = 21, READLINK = 89, READLINKAT = 267, FACCESSAT = 269, FACCESSAT2 = 439, CHDIR = 80, OPENAT2 = 437 };
enum { RENAME = 82, LINK = 86, SYMLINK = 88, RENAMEAT = 264, LINKAT, SYMLINKAT, UTIMENSAT = 280, RENAMEAT2 = 316, EXECVEAT = 322, FCHMODAT2 = 452 };
enum { RESOLVE_NO_XDEV = 1, RESOLVE_NO_SYMLINKS = 4, RESOLVE_CACHED = 0x20, O_CREAT = 0100, PROC_BLOCK_BYTES = 1024 };
enum { EPERM = 1, ENOENT = 2, EINTR = 4, ENXIO = 6, EAGAIN = 11, EACCES = 13, EXDEV = 18, EROFS = 30, ELOOP = 40, ENOMSG = 42 };
enum { FUSE_MAGIC = 0x65735546, ST_RDONLY = 1, ST_NOEXEC = 8 };
enum { X_OK = 1, W_OK = 2, R_OK = 4, PROT_EXEC = 4, MAP_ANONYMOUS = 0x20, AT_SYMLINK_NOFOLLOW = 0x100, O_NOFOLLOW = 0400000 };
enum { O_DIRECTORY = 0200000, O_WRONLY = 1, O_RDWR = 2, O_NONBLOCK = 04000, O_CLOEXEC = 02000000, O_PATH = 010000000, AT_FDCWD = -100 };
enum { F_GETFL = 3, F_SETFL = 4, F_SETLK = 6, F_SETLKW = 7, F_OFD_SETLK = 37, F_OFD_SETLKW = 38, LOCK_NB = 4 };
enum { MSG_DONTWAIT = 0x40, POLLOUT = 4, EALREADY = 114, EINPROGRESS = 115 };
enum { TCGETS = 0x5401, TIOCSCTTY = 0x540E, TIOCSPGRP = 0x5410, TIOCNOTTY = 0x5422, TCSETSF2 = 0x542D, SIGTTOU = 22 };
enum { TYPE = 0170000, DIRECTORY = 0040000, FIFO = 0010000, REGULAR = 0100000, SOCKET = 0140000, DEVICE = 0020000 };
enum { READ = 0, WRITE = 1, PWRITE = 18, SENDFILE = 40, PWRITEV2 = 328, RECVFROM = 45, SELECT = 23, EPOLL_WAIT = 232, FIONREAD = 0x541B };
enum { SPLICE = 275, TEE = 276, VMSPLICE = 278 };
enum { NO_MARK, INPUT_CONFIRMED, OWN_INPUT_COMPLETE, ALL_INPUT_COMPLETE }; /* as in relay/input_looks.py */
enum { TTY_MAJOR = 5, PTS_MAJOR = 136, SIZE_TRIES = 1000 };
enum { ATIME_BITS = 35, MINOR_BITS = 20, DEVICE_SHIFT = 44 }; /* as in core/devices.py */
#define RESTRICTED (~0UL)                                     /* as in identities.py */
#define COMMON_LOG (~1UL)                                     /* as in identities.py */
#define KERNEL_DIRECTORY "/.openmosix-kernel/"                /* as in core/fuse_root.py */
#define QUESTION_FLAGS 0x6F4D3F3F                             /* as in core/syscall_rules.py */
#define OFFSET_QUESTION 0xC0086F4D                            /* as in core/syscall_rules.py */
#define SEEK_IN_LOG 0x6F4E                                    /* as in core/syscall_rules.py */
#define OUTPUT_SWITCH 0x6F4F                                  /* as in core/syscall_rules.py */
#define INPUT_LOOK 0x6F50                                     /* as in core/syscall_rules.py */
#define GUARDED_READ 0x6F51                                   /* as in core/syscall_rules.py */
#define GUARDED 04000                                         /* as in core/syscall_rules.py */
#define OPEN_FOR_OUTPUT 02000                                 /* as in core/syscall_rules.py */
#define HOOK_MARK 0x6F4D6F7370617373                          /* as in core/syscall_rules.py */

typedef unsigned long word;
struct row { word device, inode, home_device, home_inode; };
struct table { word generation, served, asks, count; struct row rows[]; };
struct registers { long rax, rdi, rsi, rdx, r10, r8, r9, r11; };
struct stat { word device, inode, links; unsigned mode, owners[3]; word special, bytes, block_bytes, blocks; long atime, rest[8]; };
struct statx { unsigned head[7]; unsigned short mode; word inode, sizes[3]; long atime, atime_ns, times[4], mtime, mtime_ns; unsigned special[2], major, minor; };
union whole_statx { struct statx status; char bytes[256]; };
struct statfs { long type, sizes[9], flags, spare[4]; };
struct sembuf { short number, change, flags; };
struct ucontext { long head[5], r8, r9, r10, r11_to_r15[5], rdi, rsi, rbp, rbx, rdx, rax, rcx, rsp, rip; };

#pragma GCC visibility push(hidden)
extern const volatile struct table table;

/* Makes a call with `sixth` in r9. The filter knows where this `syscall` is: see HOOK_PAGE_OFFSET. */
long call(const struct registers *asked, long sixth);
__asm__(".pushsection .first, \"ax\"; call:\n"
        "mov %rdi, %rdx; mov 32(%rdi), %r10; mov 40(%rdi), %r8; mov %rsi, %r9; mov (%rdi), %rax\n"
        "mov 16(%rdx), %rsi; mov 8(%rdi), %rdi; mov 24(%rdx), %rdx; syscall; ret; .popsection");

/* Makes a call that cannot block. */
static long promptly(long number, long first, long second, long third) {
    struct registers asked = {.rax = number, .rdi = first, .rsi = second, .rdx = third};
    long result;
    while ((result = call(&asked, HOOK_MARK)) == -EINTR) continue;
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

static int may_be_output(word device, unsigned mode) {
    return device != table.served && ((mode & TYPE) == FIFO || (mode & TYPE) == SOCKET || (mode & TYPE) == DEVICE);
}

static int translate_result(const struct registers *asked) {
    if (asked->rax != STATX) {
        struct stat *status = (void *)(asked->rax == NEWFSTATAT ? asked->rdx : asked->rsi);
        if (may_be_output(status->device, status->mode)) status->mode &= ~(OPEN_FOR_OUTPUT | GUARDED);
        return translate(&status->device, &status->inode, &status->atime, status->mode);
    }
    struct statx *status = (void *)asked->r8;
    word device = make_device(status->major, status->minor);
    if (may_be_output(device, status->mode)) status->mode &= ~(OPEN_FOR_OUTPUT | GUARDED);
    int is_known = translate(&device, &status->inode, &status->atime, status->mode);
    status->major = device >> 8 & 0xfff, status->minor = (device & 0xff) | (device >> 12 & ~0xffUL);
    return is_known;
}

/* statfs(2) is never intercepted, since every program with libselinux makes it. For a file of home, the guest shim's
 * answer to fstatfs(2) replaces the result. */
static long file_system_as_at_home(const struct registers *asked) {
    if (*(long *)asked->rsi != FUSE_MAGIC) return 0;
    long fd = promptly(OPEN, asked->rdi, O_PATH | O_CLOEXEC, 0);
    if (fd < 0) return 0;
    long result = promptly(FSTATFS, fd, asked->rsi, 0);
    promptly(CLOSE, fd, 0, 0);
    return result;
}

static long status_as_at_home(const struct registers *asked) {
    long result;
    word generation;
    do {
        generation = table.generation;
        result = call(asked, HOOK_MARK);
        if (result || !(table.count || table.asks)) continue;
        if (asked->rax == STATFS) result = file_system_as_at_home(asked);
        else if (!translate_result(asked)) result = call(asked, 0);
    } while (result == -EINTR || generation != table.generation);
    return result;
}

/* On a host, an open can block only at a FIFO: a jail has no device that makes it wait. */
static int opens_promptly(long directory, long path, long flags) {
    if (flags & O_NONBLOCK) return 1;
    if (!table.count) return 0;
    struct stat status;
    status.mode = 0;
    promptly(NEWFSTATAT, directory, path, (long)&status);
    return flags & O_RDWR || (status.mode & TYPE) != FIFO;
}

static int sends_promptly(long socket, long flags) {
    struct { int fd; short wanted, found; } room = {socket, POLLOUT, 0};
    return flags & MSG_DONTWAIT || promptly(POLL, (long)&room, 1, 0) > 0 || promptly(FCNTL, socket, F_GETFL, 0) & O_NONBLOCK;
}

static int catches(long signo) {
    word action[4] = {0};
    call(&(struct registers){RT_SIGACTION, signo, 0, (long)action, sizeof(word), 0, 0, 0}, 0);
    return action[0] > 1;
}

/* Whether a call cannot have been waiting for anything but the guest shim. */
static int is_prompt(const struct registers *asked) {
    long number = asked->rax;
    unsigned short command = asked->rsi;
    if (number == OPEN) return opens_promptly(AT_FDCWD, asked->rdi, asked->rsi);
    if (number == CREAT) return opens_promptly(AT_FDCWD, asked->rdi, O_WRONLY);
    if (number == OPENAT) return opens_promptly(asked->rdi, asked->rsi, asked->rdx);
    if (number == SENDMSG) return sends_promptly(asked->rdi, asked->rdx);
    if (number == WRITE || number == WRITEV || number == SENDFILE || number == PWRITEV2) return sends_promptly(asked->rdi, 0);
    if (number == SENDTO || number == SENDMMSG) return sends_promptly(asked->rdi, asked->r10);
    if (number == IOCTL && command == TIOCSPGRP) return !catches(SIGTTOU);
    if (number == IOCTL && command >= TCGETS && command <= TCSETSF2) return command == TIOCSCTTY || command == TIOCNOTTY;
    if (number == IOCTL && command >> 8 == 0x89) return 1; /* for network interfaces */
    if (number == FCNTL || number == EXECVE) return 1;
    if (number == SPLICE || number == TEE || number == VMSPLICE) return 0;
    /* The rest of MAY_BLOCK in call_sites.py.  On a host they cause a recall first; at home no filter holds them. */
    static const short may_block[] = {IOCTL, CLOSE, 65, 69, 70, 103, 220, 208, 242, 243, 249, 333, 426, 437, 455};
    for (unsigned at = 0; at < sizeof may_block / sizeof *may_block; at++)
        if (number == may_block[at]) return table.count != 0;
    return 1;
}

/* Makes the non-blocking variant of a call. If that fails with `busy`, the call itself would have waited. */
static long unless_busy(const struct registers *variant, long busy) {
    long result;
    while ((result = call(variant, 0)) == -EINTR) continue;
    return result == -busy ? -EINTR : result;
}

/* A blocking connect waits for a TCP peer, or if the backlog of a unix listener is full. */
static long connect_again(const struct registers *asked) {
    long flags = promptly(FCNTL, asked->rdi, F_GETFL, 0);
    promptly(FCNTL, asked->rdi, F_SETFL, flags | O_NONBLOCK);
    long result = unless_busy(asked, flags & O_NONBLOCK ? EINTR : EAGAIN);
    promptly(FCNTL, asked->rdi, F_SETFL, flags);
    return !(flags & O_NONBLOCK) && (result == -EALREADY || result == -EINPROGRESS) ? -EINTR : result;
}

/* A call has failed with EINTR. Returns the result of repeating it, or -EINTR if it would have been waiting at home. */
static long repeat_unless_blocked(const struct registers *asked) {
    struct registers variant = *asked;
    long number = asked->rax, result = -EINTR, busy = EAGAIN;
    int command = asked->rsi;
    if (number == CONNECT) return connect_again(asked);
    if (number == FCNTL && (command == F_SETLKW || command == F_OFD_SETLKW)) {
        variant.rsi = command == F_SETLKW ? F_SETLK : F_OFD_SETLK;
    } else if (number == FLOCK) {
        variant.rsi |= LOCK_NB;
        if (command & LOCK_NB) busy = EINTR;
    } else {
        while (result == -EINTR && is_prompt(asked)) result = call(asked, asked->r9);
        return result;
    }
    return unless_busy(&variant, busy);
}

/* Makes a call with the translation of its result, if it has one. */
static long translated_call(const struct registers *asked) {
    long number = asked->rax;
    if (number == STAT || number == FSTAT || number == LSTAT || number == NEWFSTATAT || number == STATX || number == STATFS)
        return status_as_at_home(asked);
    long result = call(asked, number == RT_SIGACTION ? HOOK_MARK : asked->r9);
    return result == -EINTR ? repeat_unless_blocked(asked) : result;
}

/* A bit for each argument of a call that is a path which it looks up: as LOOKUPS in core/syscall_table.py. */
static int path_arguments(long number) {
    static const unsigned char plain[] = {OPEN, STAT, LSTAT, ACCESS, EXECVE, 76, CHDIR, 83, 84, CREAT, 87, READLINK, 90, 92, 94,
                                          132, 133, STATFS, 188, 189, 191, 192, 194, 195, 197, 198, 235};
    for (unsigned at = 0; at < sizeof plain; at++)
        if (number == plain[at]) return 1;
    if (number == RENAME || number == LINK) return 1 | 2;
    if (number == RENAMEAT || number == LINKAT || number == RENAMEAT2) return 2 | 8;
    if (number == SYMLINKAT) return 4;
    if (number == SYMLINK || (number >= OPENAT && number <= FACCESSAT) || number == UTIMENSAT || number == EXECVEAT) return 2;
    return number == STATX || number == FACCESSAT2 || number == FCHMODAT2 ? 2 : 0;
}

/* The path in the argument with this index.  Sets `directory` to where it begins. */
static const char *path_at(const struct registers *asked, int index, long *directory) {
    const long *arguments = &asked->rdi;
    *directory = asked->rax < OPENAT ? AT_FDCWD : arguments[index - 1];
    return (char *)arguments[index];
}

static int prefix_length(const char *text, const char *prefix) {
    int length = 0;
    for (; prefix[length]; length++)
        if (text[length] != prefix[length]) return 0;
    return length;
}

static int is_name(const char *rest, const char *name) {
    int length = prefix_length(rest, name);
    return length && (!rest[length] || rest[length] == '/');
}

/* What the names in a path suggest. It is only a hint, and costs no system call. */
enum { IN_PROC_OR_PTS = 1, NUMBERED = 2, PROCESS_FILE = 4, HAS_NUMBERS = 8 };
static int hints_in(const char *rest) {
    static const char process_files[][10] = {"mounts", "mountinfo", "cgroup", "net", "mtab", "uid_map"}; /* see served_paths.py */
    int hints = 0, is_first = *rest != '/';
    while (*rest) {
        const char *name = rest;
        if (is_name(name, "proc") || is_name(name, "pts")) hints |= IN_PROC_OR_PTS;
        if (is_name(name, "stat") || is_name(name, "fd")) hints |= HAS_NUMBERS;
        for (unsigned at = 0; at < sizeof process_files / sizeof *process_files; at++)
            if (is_name(name, process_files[at])) hints |= PROCESS_FILE;
        while (*rest >= '0' && *rest <= '9') rest++;
        if (rest > name && (!*rest || *rest == '/') && (is_first || hints & IN_PROC_OR_PTS)) hints |= NUMBERED;
        is_first &= *name == '.';
        while (*rest && *rest++ != '/') continue;
    }
    return hints;
}

static long resolve(long directory, const char *path, word restrictions) {
    word how[] = {O_PATH | O_CLOEXEC, 0, restrictions};
    long fd = call(&(struct registers){OPENAT2, directory, (long)path, (long)how, sizeof how, 0, 0, 0}, HOOK_MARK);
    if (fd >= 0) promptly(CLOSE, fd, 0, 0);
    return fd;
}

/* Whether a path that was just looked up has a symbolic link and leaves MFS. Without a link that costs no request. */
static int is_led_away(long directory, const char *path) {
    return table.count && resolve(directory, path, RESOLVE_CACHED | RESOLVE_NO_SYMLINKS) == -ELOOP &&
           resolve(directory, path, RESOLVE_NO_XDEV) == -EXDEV;
}

/* Whether `fd` is the root of /proc or /dev/pts, one of the files in which /proc describes the jail, or one with
 * numbers that a move changes. */
static int has_opened_jail(long fd, const char *path, long flags) {
    int hints = hints_in(path);
    struct stat status;
    if (flags & (O_WRONLY | O_RDWR | O_CREAT)) return 0;
    if (!(hints & (IN_PROC_OR_PTS | PROCESS_FILE)) && !(flags & O_DIRECTORY && table.count)) return 0;
    if (promptly(FSTAT, fd, (long)&status, 0) || status.device == table.served || status.device & 0xfff00) return 0;
    if (status.block_bytes != PROC_BLOCK_BYTES) return 0;
    if (is_name(path, "/proc/self/stat")) return 1;
    return status.inode == 1 || (hints & PROCESS_FILE && !status.bytes) || (hints & NUMBERED && hints & HAS_NUMBERS);
}

/* Whether a call that has succeeded is a stat(2) of an anonymous inode, which may stand for a dormant descriptor. */
static int has_found_no_type(const struct registers *asked) {
    long number = asked->rax;
    if (number == STATX) return !(((const struct statx *)asked->r8)->mode & TYPE);
    if (number != STAT && number != NEWFSTATAT) return 0;
    return !(((const struct stat *)(number == STAT ? asked->rsi : asked->rdx))->mode & TYPE);
}

/* Whether a link names an open file of sysfs by its alias, or is below /proc/PID and leads to no path. */
static int is_link_of_jail(const char *path, const char *text, long bytes) {
    int at = prefix_length(path, "/proc/");
    if (at && path[at] >= '1' && path[at] <= '9' && *text != '/') return 1;
    return bytes >= (long)sizeof KERNEL_DIRECTORY && prefix_length(text, KERNEL_DIRECTORY);
}

/* Whether the result of a call may be the jail's, for one of its paths. */
static int is_in_doubt(const struct registers *asked, long result, long directory, const char *path, long flags) {
    long number = asked->rax;
    int is_open = number == OPEN || number == OPENAT;
    if (result == -ENOENT) return hints_in(path) & NUMBERED || is_led_away(directory, path);
    if (result == -EACCES) return is_open || number == CREAT || number == EXECVE || number == EXECVEAT || hints_in(path) & NUMBERED;
    if (is_open) return result == -ENXIO || (result >= 0 && has_opened_jail(result, path, flags));
    if (!result) return path[0] && has_found_no_type(asked);
    if (result < 0 || (number != READLINK && number != READLINKAT)) return 0;
    return is_link_of_jail(path, (char *)(number == READLINK ? asked->rsi : asked->rdx), result);
}

/* Returns the result of a call that has returned `result`. If that may be the jail's, the guest shim examines the path
 * (guest/covers/examined_lookups.py), and the call is repeated, perhaps at home. */
static long after_lookup(const struct registers *asked, long result) {
    long directory, number = asked->rax, flags = number == OPEN ? asked->rsi : asked->rdx, has_asked = 0;
    for (int index = 0, paths = path_arguments(number); paths >> index; index++) {
        const char *path = paths >> index & 1 ? path_at(asked, index, &directory) : 0;
        if (!path || !is_in_doubt(asked, result, directory, path, flags)) continue;
        if ((number == OPEN || number == OPENAT) && result >= 0) promptly(CLOSE, result, 0, 0);
        struct registers question = {NEWFSTATAT, directory, (long)path, number, QUESTION_FLAGS, flags, 0, 0};
        while (call(&question, 0) == -EINTR) continue;
        has_asked = 1;
    }
    return has_asked ? translated_call(asked) : result;
}

/* Reads what the host's kernel knows of a descriptor's file, without a request to home. Returns its device, or 0. */
static word peek(long fd, union whole_statx *found) {
    char no_path = 0;
    struct registers asked = {STATX, fd, (long)&no_path, AT_EMPTY_PATH | AT_STATX_DONT_SYNC, 0, (long)found, 0, 0};
    long result;
    while ((result = call(&asked, HOOK_MARK)) == -EINTR) continue;
    return result ? 0 : make_device(found->status.major, found->status.minor);
}

/* Gives the kernel the present size of a file, for which a mapping never asks. The kernel may ignore a reply that an
 * invalidation has crossed. The server then sends no more until one has got through: see mfs/server/caching/refresh.py. */
static void renew_size(long fd) {
    struct stat status;
    union whole_statx known;
    for (int tries = 0; tries < SIZE_TRIES && !promptly(FSTAT, fd, (long)&status, 0); tries++)
        if (peek(fd, &known) != table.served || known.status.sizes[0] >= status.bytes) return;
}

/* Those of `flags` that the mount of a file has at home. ST_NOEXEC concerns only regular files. */
static long mount_flags(long fd, long flags) {
    const volatile struct row *row = table.rows;
    struct stat status;
    struct statfs system;
    if (row->device != RESTRICTED || promptly(FSTAT, fd, (long)&status, 0) || status.device != table.served) return 0;
    translate(&status.device, &status.inode, &status.atime, status.mode);
    word bit = 1UL << (status.device & 63), type = status.mode & TYPE;
    if (!(row->home_device & bit) || (type != REGULAR && type != DIRECTORY)) flags &= ~ST_RDONLY;
    if (!(row->home_inode & bit) || type != REGULAR) flags &= ~ST_NOEXEC;
    return flags && !promptly(FSTATFS, fd, (long)&system, 0) ? flags & system.flags : 0;
}

/* The result at home of an access(2) that has succeeded here. */
static long access_as_at_home(const struct registers *asked) {
    long directory, mode = asked->rax == ACCESS ? asked->rsi : asked->rdx;
    long flags = (mode & W_OK ? ST_RDONLY : 0) | (mode & X_OK ? ST_NOEXEC : 0);
    if (!flags || !table.count) return 0;
    const char *path = path_at(asked, asked->rax != ACCESS, &directory);
    long follows = asked->rax == FACCESSAT2 && asked->r10 & AT_SYMLINK_NOFOLLOW ? O_NOFOLLOW : 0;
    long fd = promptly(OPENAT, directory, (long)path, O_PATH | O_CLOEXEC | follows);
    if (fd < 0) return 0;
    flags = mount_flags(fd, flags);
    promptly(CLOSE, fd, 0, 0);
    return flags & ST_NOEXEC ? -EACCES : flags ? -EROFS : 0;
}

/* Waits for the guest shim, unless it has marked the file: see relay/output_switches.py. */
static void announce_output(int fd) {
    union whole_statx found;
    word device = peek(fd, &found);
    if (!device || !may_be_output(device, found.status.mode) || found.status.mode & OPEN_FOR_OUTPUT) return;
    unsigned major = found.status.special[0], minor = found.status.special[1];
    if ((found.status.mode & TYPE) == DEVICE && major != PTS_MAJOR && (major != TTY_MAJOR || minor)) return;
    if (promptly(FCNTL, fd, F_GETFL, 0) & (O_WRONLY | O_RDWR)) promptly(IOCTL, fd, OUTPUT_SWITCH, 0);
}

/* The level of the job's input mark: see relay/input_looks.py. */
static word input_mark(void) {
    union whole_statx proc;
    if (call(&(struct registers){STATX, AT_FDCWD, (long)"/proc", AT_STATX_DONT_SYNC, 0, (long)&proc, 0, 0}, HOOK_MARK)) return NO_MARK;
    word level = (proc.status.atime - proc.status.mtime) * 1000000000 + proc.status.atime_ns - proc.status.mtime_ns;
    return level <= ALL_INPUT_COMPLETE ? level : NO_MARK;
}

static void await_input(long number, long first, long second) {
    while (call(&(struct registers){IOCTL, -1, INPUT_LOOK, number, first, second, 0, 0}, 0) == -EINTR) continue;
}

/* Before a read or an FIONREAD. Input that is left at home matters only if the call finds nothing and does not wait. */
static void announce_read(long number, int fd, long argument) {
    union whole_statx found;
    word device = peek(fd, &found), type = found.status.mode & TYPE;
    if (!device || device == table.served || (type != FIFO && type != SOCKET)) return;
    if (found.status.mode & GUARDED) {
        promptly(IOCTL, fd, GUARDED_READ, number == READ ? argument : 0);
        return;
    }
    word level = input_mark();
    if (level == ALL_INPUT_COMPLETE) return;
    int bytes = 0, never_waits = number == IOCTL || (number == RECVFROM && argument & MSG_DONTWAIT);
    int waits = !never_waits && !(promptly(FCNTL, fd, F_GETFL, 0) & O_NONBLOCK);
    if (level == NO_MARK || (!waits && !promptly(IOCTL, fd, FIONREAD, (long)&bytes) && !bytes)) await_input(READ, fd, waits);
}

/* Whether the descriptor writes to a log with a shared offset. The filter does not know the numbers of duplicates. */
static int is_common_log(long fd) {
    const volatile struct row *row = table.rows + table.count;
    if (row == table.rows || row[-1].device != COMMON_LOG) return 0;
    union whole_statx found;
    if (peek(fd, &found) != table.served) return 0;
    while (--row > table.rows && row->device == COMMON_LOG)
        if (row->inode == found.status.inode) return promptly(FCNTL, fd, F_GETFL, 0) & (O_WRONLY | O_RDWR);
    return 0;
}

/* Called before a function of the C library, or a use of syscall(2), that amounts to the call `number`: see call_sites.py. */
__attribute__((used)) static void before_use(long number, long first, long second) {
    if (!table.count || (number == IOCTL && (unsigned)second != FIONREAD)) return;
    if (number == PWRITE && !is_common_log((int)first)) return;
    if (number == PWRITE) promptly(IOCTL, first, SEEK_IN_LOG, 0); /* it returns at home */
    else if (number == WRITE) announce_output(first);
    else if (number != POLL && number != SELECT && number != EPOLL_WAIT) announce_read(number, first, second);
    else if (input_mark() < (number == EPOLL_WAIT ? OWN_INPUT_COMPLETE : ALL_INPUT_COMPLETE)) await_input(number, first, second);
}

/* A host's kernel knows neither where an append has landed, nor what others have written to a shared standard output. */
static long seek_as_at_home(const struct registers *asked) {
    long here, at_home;
    int fd = asked->rdi, is_log = is_common_log(fd), is_relative = (int)asked->rdx == SEEK_CUR;
    if (is_log && (asked->rsi || !is_relative)) promptly(IOCTL, fd, SEEK_IN_LOG, 0); /* it returns at home */
    if (table.count && is_relative && (is_log || (fd && fd <= STDERR) || promptly(FCNTL, fd, F_GETFL, 0) & O_APPEND)) {
        at_home = here = promptly(LSEEK, fd, 0, SEEK_CUR);
        if (here >= 0 && !promptly(IOCTL, fd, OFFSET_QUESTION, (long)&at_home) && at_home != here)
            return asked->rsi ? promptly(LSEEK, fd, at_home + asked->rsi, SEEK_SET) : at_home;
    }
    here = promptly(LSEEK, fd, asked->rsi, asked->rdx);
    /* FUSE seeks by the old size if an invalidation has crossed its request for the new one. fstat(2) has the reply. */
    struct stat status;
    if (!table.count || (int)asked->rdx != SEEK_END || promptly(FSTAT, fd, (long)&status, 0)) return here;
    at_home = status.bytes + asked->rsi;
    int is_served = status.device == table.served && (status.mode & TYPE) == REGULAR;
    return is_served && at_home != here ? promptly(LSEEK, fd, at_home, SEEK_SET) : here;
}

__attribute__((used)) static long call_as_at_home(const struct registers *asked) {
    long number = asked->rax;
    if (number == LSEEK) return seek_as_at_home(asked);
    if (number == MMAP && !(asked->r10 & MAP_ANONYMOUS) && table.count) {
        if (asked->rdx & PROT_EXEC && mount_flags(asked->r8, ST_NOEXEC)) return -EPERM;
        renew_size(asked->r8);
    }
    long result = translated_call(asked);
    if (!result && (number == ACCESS || number == FACCESSAT || number == FACCESSAT2)) return access_as_at_home(asked);
    return after_lookup(asked, result);
}

__attribute__((used)) static long after_call_in_library(const struct registers *asked) {
    return after_lookup(asked, asked->r11 == -EINTR ? repeat_unless_blocked(asked) : asked->r11);
}

/* Called when a signal handler has returned. If the signal has ended one of the calls in the bitmap `hooked`, the call
 * is repeated like those of the library. This covers the `syscall` instructions in all other code. */
void after_handler(struct ucontext *context, const unsigned char *hooked) {
    if (context->rax != -EINTR || context->rcx != context->rip) return; /* `syscall` leaves its return address in rcx */
    long number = number_before((code)context->rip);
    if (number == UNKNOWN || !(hooked[number / 8] >> number % 8 & 1)) return;
    struct registers asked = {number, context->rdi, context->rsi, context->rdx, context->r10, context->r8, context->r9, 0};
    if (number == CONNECT || number == FCNTL || number == FLOCK) context->rax = repeat_unless_blocked(&asked);
    else if (is_prompt(&asked)) context->rax = number, context->rip -= 2; /* not from here: the signal is still blocked */
}

/* The caller has stepped over the red zone. */
#define WITH_REGISTERS(function)                                                       \
    __asm__("push %r11; push %r9; push %r8; push %r10; push %rdx; push %rsi; push %rdi; push %rax\n" \
            "mov %rsp, %rdi; call " #function "\n"                                      \
            "pop %rcx; pop %rdi; pop %rsi; pop %rdx; pop %r10; pop %r8; pop %r9; pop %r11; ret $128")

/* Called in place of the instruction `syscall`. */
__attribute__((naked)) void make_call(void) { WITH_REGISTERS(call_as_at_home); }

/* Called after an open, or a system call that has failed, with its number in rax and its result in r11. */
__attribute__((naked)) void failed(void) { WITH_REGISTERS(after_call_in_library); }

/* Called at the start of a function. The caller has stepped over the red zone, and pushed the arguments of `before_use`.
 * Only the flags change. */
__attribute__((naked)) void before_function(void) {
    __asm__("push %r11; push %r10; push %r9; push %r8; push %rdi; push %rsi; push %rdx; push %rcx; push %rax\n"
            "mov 80(%rsp), %rdi; mov 88(%rsp), %rsi; mov 96(%rsp), %rdx; call before_use\n"
            "pop %rax; pop %rcx; pop %rdx; pop %rsi; pop %rdi; pop %r8; pop %r9; pop %r10; pop %r11; ret $152");
}
