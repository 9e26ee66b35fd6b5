# Haskell's runtime, with its timer and its terabyte of reserved addresses, below make.
export SOURCE_DATE_EPOCH=1700000000
for chapter in $(seq 6); do
    for part in $(seq 500); do
        printf '# Part %s\n\nSome *text*.^[A note.]\n\n| a | b |\n|---|---|\n| %s | `x` |\n\n' "$part" "$chapter"
    done >"$chapter.md"
done
printf 'out/%%.%s: %%.md\n\tpandoc --standalone --toc --metadata title=$* -o $@ $<\n' html docx >Makefile
make -j6 out/{1..6}.{html,docx}
