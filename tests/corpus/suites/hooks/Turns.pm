# Makes a program of Test::More wait for its turn after each test; see tests/corpus/suites/parts.py.
package Turns;
use strict;
use warnings;
use Errno 'EINTR';

my ($root, $count) = ($$, 0);
open(my $questions, '>&', \*STDOUT) or die "no standard output: $!";
open(my $answers, '<&=', 9) or die "no descriptor 9: $!";

sub take {
    my $tests = shift->hub->count;
    return if $$ != $root || $tests == $count;
    $count = $tests;
    local ($!, $^E);
    syswrite($questions, "# turn\n");
    1 while !defined(sysread($answers, my $byte, 1)) && $! == EINTR;
}

INIT { Test2::API::test2_add_callback_context_release(\&take) if $INC{'Test2/API.pm'} }

1;
