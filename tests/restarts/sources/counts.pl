use strict;
use warnings;
use autodie;

my %counts;
open my $rows, '-|', './rows';
open my $out, '|-', 'gzip -n >counts.gz';
print {$out} ++$counts{ $_ % 97 }, "\n" while <$rows>;
close $rows;
close $out;
