package PVE::INotify;

# Stands in for Proxmox's name of this node.

use 5.036;

use POSIX ();

sub nodename () { return (POSIX::uname())[1] }

1;
