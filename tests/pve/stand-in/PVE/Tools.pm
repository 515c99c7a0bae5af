package PVE::Tools;

# Stands in for the helpers of Proxmox that the plugin uses.

use 5.036;

use IPC::Open3 qw(open3);

# It knows the options `input`, `output`, `outfunc` and `errfunc`.
sub run_command ($command, %options) {
    open my $messages, '+>', undef or die "cannot create a temporary file: $!\n";
    my ($input, $output) = @options{qw(input output)};
    my $pid = open3($input, $output, '>&' . fileno $messages, @{$command});
    close $input if ref $input;
    chomp(my @lines = ref $output ? <$output> : ());
    waitpid $pid, 0;
    my $status = $?;
    seek $messages, 0, 0;
    chomp(my @messages = <$messages>);
    close $messages;
    $options{outfunc}->($_) for @lines;
    $options{errfunc}->($_) for @messages;
    die "$command->[0] has failed\n" if $status;
    return 0;
}

sub file_get_contents ($path) {
    open my $file, '<', $path or die "cannot read $path: $!\n";
    my $text = do { local $/ = undef; <$file> };
    close $file;
    return $text;
}

sub file_set_contents ($path, $text, $mode = oct 644) {
    open my $file, '>', "$path.new" or die "cannot write $path: $!\n";
    print {$file} $text;
    close $file and chmod $mode, "$path.new" and rename "$path.new", $path or die "cannot write $path: $!\n";
    return;
}

1;
