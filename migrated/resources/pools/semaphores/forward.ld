/* The page begins with a mark, three addresses in the C library and four trampolines: see hooks.py. */
SECTIONS
{
	errno_location = 8;
	set_cancel_type = 16;
	sleep_code = 24;
	library_post = 64;
	library_wait = 128;
	library_timedwait = 192;
	library_clockwait = 256;
	. = 320;
	.text : SUBALIGN(1) { *(.text*) *(.rodata*) }
	/DISCARD/ : { *(*) }
}
