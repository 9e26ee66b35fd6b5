# Stands for a C project: part.c is compiled PARTS times, each time with another constant.
PARTS = 32
CC = gcc
CFLAGS = -O2 -Wall

parts.a: $(shell seq -f part%g.o $(PARTS))
	$(AR) rcD $@ $^

part%.o: part.c
	$(CC) $(CFLAGS) -DPART=$* -c -o $@ $<

.PHONY: clean
clean:
	rm -f parts.a part*.o
