parts.a: $(foreach n,$(shell seq 30),part$(n).o)
	ar rcD $@ $^

part%.o:
	./step $*
	echo "int part$*(void) { return $*; }" | gcc -x c -c -o $@ -
