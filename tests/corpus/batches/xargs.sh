# Scripts that are started by their first line, and append to one log.
cat >chain.py <<'END'
#!/usr/bin/python3
import hashlib, sys
digest = sys.argv[1].encode()
for _ in range(600_000):
    digest = hashlib.sha256(digest).digest()
with open(f"out/chain-{sys.argv[1]}", "w") as result:
    print(digest.hex(), file=result)
print("chain", sys.argv[1])
END
cat >words.pl <<'END'
#!/usr/bin/perl
my %count;
$count{($_ * $_ * $ARGV[0]) % 1009}++ for 1 .. 3_000_000;
open my $result, ">", "out/words-$ARGV[0]" or die $!;
print $result "$_ $count{$_}\n" for sort keys %count;
print "words $ARGV[0]\n";
END
chmod +x chain.py words.pl
seq 18 | xargs -P6 -n1 ./chain.py >>log
seq 18 | xargs -P6 -n1 ./words.pl >>log
sort log >out/log
