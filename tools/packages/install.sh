#!/bin/sh
# Adds the repository of Ashlar to this machine, and installs packages from it. As root:
#
#   curl -fsSL @URL@/install.sh | sh -s -- [installer | trial | docker | repository]
#
#   installer    ashlar-install and scli, to install a system on other hosts; the default
#   trial        ashlar-dev, to run a whole system on this machine, and on Debian and Ubuntu a Docker Engine if there is none
#   docker       the volume plugin and the data client, for a host that joins a system
#   repository   no packages
#
# ASHLAR_URL names another address of the release folder.

# All of it is one compound command, so half a download does nothing.
{
    set -eu
    PATH=$PATH:/usr/sbin:/sbin

    key() {
        cat <<'KEY'
@KEY@
KEY
    }

    refuse() {
        echo "install.sh: $*" >&2
        exit 1
    }

    # demand NAME VERSION LEAST
    demand() {
        [ "$(printf '%s\n' "$3" "$2" | sort -V | head -n 1)" = "$3" ] || refuse "$1 $2 is too old: Ashlar needs $3 or later"
    }

    # Sets `family` to apt or dnf.
    check_machine() {
        [ "$(id -u)" = 0 ] || refuse "run it as root, for example with '| sudo sh'"
        # shellcheck disable=SC1091 # it is the machine's
        system=$(. /etc/os-release && echo "$ID ${ID_LIKE:-}")
        case " $system " in
            *" debian "* | *" ubuntu "*) family=apt ;;
            *" rhel "* | *" fedora "*) family=dnf ;;
            *) refuse "there are no packages for ${system%% *}, only for Debian, Ubuntu, RHEL and its clones" ;;
        esac
        case $(uname -m) in
            x86_64 | aarch64) ;;
            *) refuse "there are no packages for $(uname -m), only for x86-64 and arm64" ;;
        esac
        demand Linux "$(uname -r)" 5.14
        glibc=$(getconf GNU_LIBC_VERSION) || refuse "Ashlar needs glibc 2.34 or later"
        demand glibc "${glibc#* }" 2.34
    }

    # write FILE: replaces it by the standard input, until `undo`.
    write() {
        mkdir -p "${1%/*}"
        if [ -e "$1" ]; then cp -p "$1" "$saved/${1##*/}"; fi
        echo "$1" >>"$saved/written"
        cat >"$1"
        chmod 644 "$1"
    }

    undo() {
        while read -r file; do
            if [ -e "$saved/${file##*/}" ]; then mv "$saved/${file##*/}" "$file"; else rm -f "$file"; fi
        done <"$saved/written"
        rm -r "$saved"
    }

    apt_get() {
        DEBIAN_FRONTEND=noninteractive apt-get -q -y -o DPkg::Lock::Timeout=300 "$@" </dev/null
    }

    with_apt() {
        sources=/etc/apt/sources.list.d/ashlar.sources
        key | write /etc/apt/keyrings/ashlar.asc
        printf 'Types: deb\nURIs: %s/apt\nSuites: stable\nComponents: main\nSigned-By: /etc/apt/keyrings/ashlar.asc\n' "$url" | write $sources
        apt_get update --error-on=any --no-list-cleanup -o Dir::Etc::SourceList=$sources -o Dir::Etc::SourceParts=- ||
            refuse "cannot read or verify the repository; nothing was changed"
        [ $# != 0 ] || return 0
        set -- "$@" ashlar-archive-keyring
        apt_get update || echo "install.sh: another source of this machine cannot be read; going on" >&2
        if [ "$what" = trial ] && ! command -v dockerd >/dev/null; then
            set -- "$@" docker.io
            # Newer releases have the command in a package of its own.
            if apt-cache show docker-cli 2>/dev/null | grep -q .; then set -- "$@" docker-cli; fi
        fi
        apt_get install --no-remove --download-only "$@" || refuse "apt cannot get the packages, and says why above; nothing was changed"
        : >"$saved/written"
        apt_get install --no-remove "$@"
    }

    with_dnf() {
        key | write /etc/pki/rpm-gpg/RPM-GPG-KEY-ashlar
        write /etc/yum.repos.d/ashlar.repo <<END
[ashlar]
name=Ashlar
baseurl=$url/rpm/\$basearch
gpgcheck=1
repo_gpgcheck=1
gpgkey=file:///etc/pki/rpm-gpg/RPM-GPG-KEY-ashlar
END
        dnf -y --repo=ashlar --setopt=ashlar.skip_if_unavailable=0 --refresh makecache </dev/null ||
            refuse "cannot read or verify the repository; nothing was changed"
        [ $# != 0 ] || return 0
        dnf -y --best install "$@" </dev/null || refuse "cannot download, verify or install the packages"
    }

    url=${ASHLAR_URL:-'@URL@'} url=${url%/} what=${1:-installer}
    [ $# -le 1 ] || refuse "give one word: installer, trial, docker or repository"
    case $what in
        installer) next="ashlar-install hosts.csv" && set -- ashlar-install ashlar-scli ;;
        trial) next="ashlar-dev up --docker --detach" && set -- ashlar-dev ;;
        docker) next="ashlar-docker join --token-file FILE" && set -- ashlar-docker ;;
        repository) next="install the packages that this host needs" && set -- ;;
        *) refuse "there is no choice '$what': give installer, trial, docker or repository" ;;
    esac
    printf %s "$url" | grep -Eqx '(https?|file)://[^[:space:]]+' ||
        refuse "the address must begin with https://, http:// or file://, and have %20 in place of each blank"
    check_machine
    saved=$(mktemp -d)
    : >"$saved/written"
    trap undo EXIT
    trap 'exit 1' HUP INT TERM
    "with_$family" "$@"
    : >"$saved/written"
    echo "Done. Next: $next"
}
