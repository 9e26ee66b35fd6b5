/* The code that a deputy runs while its body is away. Position independent, no data, no libc.
   packaging/machine_code.py compiles it into blob.py.
   Layout fixed by blob.ld: the offsets of run() and park are taken from their symbols. */
typedef unsigned long ulong;

static inline long call6(long number, long a, long b, long c, long d, long e, long f)
{
	long result;
	register long r10 __asm__("r10") = d, r8 __asm__("r8") = e, r9 __asm__("r9") = f;
	__asm__ volatile("syscall" : "=a"(result)
			 : "a"(number), "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9)
			 : "rcx", "r11", "memory");
	return result;
}
#define CALL(n, a, b, c, d) call6(n, (long)(a), (long)(b), (long)(c), (long)(d), 0, 0)

enum { READ = 0, POLL = 7, RT_SIGACTION = 13, RT_SIGPROCMASK = 14, GETPID = 39, SENDTO = 44, RECVFROM = 45,
       CHDIR = 80, PRCTL = 157, SETRLIMIT = 160, GETTID = 186, EXIT_GROUP = 231, TGKILL = 234,
       SENDMMSG = 307 };
enum { POLLIN = 1, POLLOUT = 4, DONTWAIT_NOSIGNAL = 0x4040, SIGNAL_BYTES = 128, SIGCONT = 18, CORE_BYTES = 4096 };
enum { OP_EXIT = 1, OP_DIE = 2, OP_STOP = 3, OP_PING = 4 };

struct action { ulong handler, flags, restorer, mask; };
struct watch { int fd; short events, revents; };
struct command { int op, argument; char directory[120]; };
/* A signal on its way from the signalfd to the channel. The kernel sets `signo` in the read and `sent` in sendmmsg(2),
   so wherever the deputy is stopped, the shim can tell whether it holds one. See outbox.py. */
struct outbox {
	volatile int signo;
	char rest_of_info[SIGNAL_BYTES - 4];
	struct { void *base; ulong length; } part;
	struct { void *name; ulong name_length; void *parts; ulong count; void *control; ulong control_length, flags; } header;
	volatile unsigned sent;
};

/* Raise a signal with its default action: terminate, or stop and return after SIGCONT. */
static void take(int signo)
{
	struct action standard = {0, 0, 0, 0};
	ulong one = 1UL << (signo - 1);

	CALL(RT_SIGACTION, signo, &standard, 0, 8);
	CALL(TGKILL, CALL(GETPID, 0, 0, 0, 0), CALL(GETTID, 0, 0, 0, 0), signo, 0);
	CALL(RT_SIGPROCMASK, 1, &one, 0, 8);
	CALL(RT_SIGPROCMASK, 0, &one, 0, 8);
}

__attribute__((noreturn, section(".text.run"))) void run(long channel, long signals, struct outbox *outbox)
{
	struct watch watches[2];
	struct command command;
	int continued = 0;
	long length, dumps;

	outbox->part.base = outbox;
	outbox->part.length = SIGNAL_BYTES;
	outbox->header.parts = &outbox->part;
	outbox->header.count = 1;
	for (;;) {
		int unsent = outbox->signo && !outbox->sent;

		watches[0].fd = (int)channel;
		watches[0].events = unsent ? POLLIN | POLLOUT : POLLIN;
		watches[1].fd = unsent ? -1 : (int)signals;
		watches[1].events = POLLIN;
		watches[0].revents = watches[1].revents = 0;
		CALL(POLL, watches, 2, -1, 0);
		/* If the channel is full, one signal waits in the outbox and the rest in the kernel: none is lost. */
		for (;;) {
			if (!unsent) {
				outbox->signo = 0;
				outbox->sent = 0;
				CALL(READ, signals, outbox, SIGNAL_BYTES, 0);
			}
			if (!outbox->signo || CALL(SENDMMSG, channel, &outbox->header, 1, DONTWAIT_NOSIGNAL) < 0)
				break;
			continued |= outbox->signo == SIGCONT;
			unsent = 0;
		}
		length = call6(RECVFROM, channel, (long)&command, sizeof(command), DONTWAIT_NOSIGNAL, 0, 0);
		if (length < 8)
			continue;
		if (command.op == OP_EXIT)
			CALL(EXIT_GROUP, command.argument, 0, 0, 0);
		if (command.op == OP_DIE) {
			/* If the body dumped core, so must the deputy, for its wait status to say so. The file is not used. */
			dumps = length > 8 && CALL(CHDIR, command.directory, 0, 0, 0) == 0;
			ulong limit[2] = {dumps * CORE_BYTES, dumps * CORE_BYTES};
			CALL(SETRLIMIT, 4, limit, 0, 0); /* RLIMIT_CORE */
			CALL(PRCTL, 4, dumps, 0, 0);     /* PR_SET_DUMPABLE */
			take(command.argument);
			CALL(EXIT_GROUP, 128 + command.argument, 0, 0, 0);
		}
		/* A SIGCONT since the last ping wins: the body stopped before that signal reached it. */
		if (command.op == OP_STOP && !continued)
			take(command.argument);
		if (command.op == OP_PING) {
			call6(SENDTO, channel, (long)&command, 8, DONTWAIT_NOSIGNAL, 0, 0);
			continued = 0;
		}
	}
}

/* The other threads wait here, all signals blocked, without a stack. 34 is pause(2). */
__asm__(".section .text.run\n.balign 16\n.globl park\npark:\n\tmov $34, %eax\n\tsyscall\n\tjmp park\n");
