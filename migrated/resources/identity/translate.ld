/* A mark of 8 bytes and the table precede the code, and the trampolines follow it: see call_hooks.py. */
SECTIONS
{
	table = 8;
	. = 1024;
	.text : SUBALIGN(1) { *(.first) *(.text*) *(.rodata*) }
	/DISCARD/ : { *(*) }
}
