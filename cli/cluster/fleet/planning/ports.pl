# Tests which ports of other machines a machine reaches (network.py). Perl's base is the only language with sockets that
# every Debian and Ubuntu has.
#
#   listen WORD PORT...           answers every connection with WORD, until nobody reads its output or two minutes pass
#   dial ADDRESS:PORT:WORD...     prints "ADDRESS:PORT:WORD SOURCE" for each target that answers WORD, where SOURCE is
#                                 this machine's address. If WORD is empty, the target only has to accept.
use strict;
use IO::Select;
use IO::Socket::INET;

$| = 1;
if (shift eq "listen") {
    my $word = shift;
    my $listeners = IO::Select->new(map {
        IO::Socket::INET->new(LocalPort => $_, Listen => 512, ReuseAddr => 1, Blocking => 0)
            or die "cannot listen on port $_: $!\n"
    } @ARGV);
    $SIG{PIPE} = "IGNORE";
    alarm 120;
    while (print "listening\n") {
        for my $listener ($listeners->can_read(0.2)) {
            my $connection = $listener->accept or next;
            print $connection "$word\n";
        }
    }
    exit;
}
for my $target (@ARGV) {
    next if fork // die "cannot fork: $!\n";
    alarm 5;
    my ($address, $port, $word) = split /:/, $target;
    my $connection = IO::Socket::INET->new(PeerAddr => $address, PeerPort => $port) or exit;
    my $source = $connection->sockhost;
    my $answer = "";
    read $connection, $answer, length $word if $word;
    print "$target $source\n" if $answer eq ($word // "");
    exit;
}
1 while wait > 0;
