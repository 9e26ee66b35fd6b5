# Copies a tree with hard links again and again, by programs that compare device and inode numbers.  For bash.
set -e -o pipefail

describe() {
    (cd "$1" && find . -xdev ! -type d -printf '%y %m %s %l %p\n' | sort | sha256sum
        find . -xdev -type f -printf '%D:%i\n' | sort | uniq -c | awk '{ print $1 }' | sort -n | uniq -c | xargs
        find . -type f | sort | xargs cat | sha256sum) | xargs
}

for d in $(seq 6); do
    mkdir -p tree0/$d/below
    for f in $(seq 10); do seq $((d * f * 40)) > tree0/$d/below/$f; done
    ln tree0/$d/below/[1-3] tree0/$d/
    ln -s below/4 tree0/$d/symbolic
done
for round in $(seq 6); do
    from=tree$((round - 1)) to=tree$round
    for ((n = 0; n < 150000; n++)); do :; done
    case $((round % 3)) in
        0) cp -ax $from $to ;;
        1) mkdir $to; tar -C $from --one-file-system -c . | tar -C $to -xp ;;
        2) cp -alx $from $to; [ $from/1/1 -ef $to/1/below/1 ] ;;
    esac
    rm -r --one-file-system $from
    describe $to
done
