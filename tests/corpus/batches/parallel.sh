# Shell scripts with pipelines and temporary files, whose output GNU parallel collects; then its --pipe mode.
cat >job.sh <<'END'
#!/bin/sh -e
work=$(mktemp -d)
seq 100000 | awk -v n="$1" '{ print ($1 * n * 7919) % 100003 }' | sort -n >"$work/sorted"
xz -6 "$work/sorted"
echo "$1 $(sha256sum <"$work/sorted.xz")"
rm -r "$work"
END
chmod +x job.sh
seq 18 | parallel --will-cite --halt now,fail=1 -j6 --keep-order ./job.sh >out/sums
seq 1500000 | parallel --will-cite --halt now,fail=1 -j6 --keep-order --pipe xz -6 >out/blocks.xz
