# worker.pl KIND WORKER RUN ITEMS PAUSE_S: one job of a batch.  kinds.py lists the calls of each kind.
#
# It begins at ../gates/go, pauses before each item until ../gates/end exists, and does not exit before that.
# With a pause of 0 it heeds neither file.  It is in Perl because a soak starts thousands of them.
my ($kind, $worker, $run, $items, $pause_s) = @ARGV;
my %done;

sub pause_until { my ($gate) = @_; $pause_s && !-e "../gates/$gate" && (select(undef, undef, undef, $pause_s), 1) }

sub put { my ($file, $text) = @_; syswrite($file, $text) == length $text or die "write: $!" }

sub save {
    my ($how, $path, $text) = @_;
    open(my $file, $how, $path) or die "$path: $!";
    put($file, $text);
    close $file or die "$path: $!";
}

1 while pause_until("go");
if ($kind eq "list") {
    open(my $list, "<", "done.txt") or die "done.txt: $!";
    %done = map { $_ => 1 } <$list>;
}
for my $item (1 .. $items) {
    my $name = sprintf "%s-%02d", $worker, $item;
    my $row = "$name,$run\n";
    pause_until("end");
    if ($kind eq "list") {
        next if $done{"$name\n"};
        save(">", "out/$name", $row);
        save(">>", "done.txt", "$name\n");
    } elsif ($kind eq "folder") {
        -d "out/$worker" or mkdir "out/$worker", 0750 or die "out/$worker: $!";
        next if -s "out/$worker/$name";
        save(">", "out/$worker/$name", $row);
        chmod 0440, "out/$worker/$name" or die "$name: $!";
    } elsif ($kind eq "rename") {
        save(">", "$worker.tmp", $row);
        rename "$worker.tmp", "$worker.out" or die "$worker.out: $!";
    } elsif ($kind eq "checkpoint" || $kind eq "private") {
        save(">", "$worker.out", $row);
    } else {
        put(STDOUT, $row);
    }
}
1 while pause_until("end");
