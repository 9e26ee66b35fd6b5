/* The page begins with a mark and the address of the kernel's clock_gettime, 8 bytes each: see hooks.py. */
SECTIONS
{
	kernels_clock = 8;
	. = 16;
	.text : SUBALIGN(1) { *(.text*) *(.rodata*) }
	account = 4096;
	/DISCARD/ : { *(*) }
}
