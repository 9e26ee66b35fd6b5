/* Part of translate.c: finds the number of the call that a `syscall` instruction has made, from the code before it.
 *
 * The context of a signal has the result of a call, but not its number. Compilers put `mov eax, NUMBER` a few plain
 * instructions before an inline call. Anything else counts as unknown. Only the page of the `syscall` is read.
 * Source: Intel's Software Developer's Manual, volume 2, chapter 2.
 */
enum { UNKNOWN = -1, PAGE_BYTES = 4096, NUMBERS = 512, SEARCHED_BYTES = 64, MOV_EAX = 0xB8, MOV_EAX_BYTES = 5 };
typedef const unsigned char *code;

/* The length of the instruction at `start` if it is a mov, lea, xor or push that leaves rax alone, and otherwise 0. */
static long plain_length(code start) {
    enum { REX_B = 1, REX_R = 4, REX_W = 8, TO_REGISTER = 3, HAS_SIB = 4, NO_BASE = 5 };
    code at = start;
    unsigned rex = *at >> 4 == 4 ? *at++ : 0, opcode = *at++;
    if ((opcode & ~7) == 0x50) return at - start;
    if ((opcode & ~7) == MOV_EAX) return opcode & 7 || rex & REX_B ? at - start + (rex & REX_W ? 8 : 4) : 0;
    unsigned mod = *at >> 6, reg = *at >> 3 & 7, rm = *at++ & 7;
    int sets_reg = opcode == 0x8B || opcode == 0x8D || opcode == 0x63, sets_rm = opcode == 0x89 || opcode == 0x31 || opcode == 0xC7;
    if (sets_reg ? !reg && !(rex & REX_R) : !sets_rm || (mod == TO_REGISTER && !rm && !(rex & REX_B))) return 0;
    if (mod != TO_REGISTER && rm == HAS_SIB) rm = *at++ & 7;
    return at - start + (mod == 1) + 4 * (mod == 2 || (!mod && rm == NO_BASE)) + 4 * (opcode == 0xC7);
}

/* Whether what looks like `mov eax, NUMBER` may be the end of a longer instruction, such as `mov r8d, NUMBER`. */
static int may_be_tail(code load) {
    for (long before = 1; before <= 4; before++) {
        code start = load - before;
        int has_constant = before > 1 && (*start == 0x81 || *start == 0x69 || *start == 0xF7); /* cmp, imul, test, ... */
        if (plain_length(start) == before + MOV_EAX_BYTES || (has_constant && start[1] >> 6 == 1)) return 1;
    }
    return 0;
}

/* Whether a jump may lead to a place after `load` and up to `end`, and so bring another number. */
static int may_be_bypassed(code page, code load, code end) {
    for (code at = page; at < page + PAGE_BYTES - 4; at++) {
        int is_short = *at == 0xEB || (*at >> 4 == 7 && at < load && at >= load - 16); /* jmp, or a branch around it */
        int is_near = *at == 0xE9 || (*at >> 4 == 8 && at > page && at[-1] == 0x0F); /* jmp, or any branch */
        code target = is_short ? at + 2 + (signed char)at[1] : is_near ? at + 5 + *(const int *)(at + 1) : 0;
        if (target > load && target <= end) return 1;
    }
    return 0;
}

/* The number of the call that the instruction before `next` makes, or UNKNOWN. */
static long number_before(code next) {
    code end = next - 2, page = (code)((unsigned long)next & -PAGE_BYTES);
    if (end < page || end[0] != 0x0F || end[1] != 0x05) return UNKNOWN;
    for (code load = end - MOV_EAX_BYTES; load >= page + 4 && load >= end - SEARCHED_BYTES; load--) {
        unsigned number = *(const unsigned *)(load + 1);
        if (*load != MOV_EAX || number >= NUMBERS || may_be_tail(load)) continue;
        code at = load + MOV_EAX_BYTES;
        while (at < end && plain_length(at)) at += plain_length(at);
        if (at == end && !may_be_bypassed(page, load, end)) return number;
    }
    return UNKNOWN;
}
