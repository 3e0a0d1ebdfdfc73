#!/bin/sh
# Print the path of an interpreter: that of PATH, else Debian's, unpacked into a folder here with its libc.
#   debian_python.sh pypy       PyPy for Python 3.11, 7.3.19 or newer; into .tools/pypy
#   debian_python.sh cpython    CPython 3.14; into .tools/cpython
# Nothing of the system changes, and nobody has to be root. Exit status 69: there is none to be had.
set -eu

case ${1:-} in
    pypy)
        program=pypy3.11 package=pypy3 suite=trixie size='21 MB to fetch, 105 MB on disk'
        fits='sys.version_info[:2] == (3, 11) and sys.pypy_version_info[:3] >= (7, 3, 19)'
        ;;
    cpython)
        program=python3.14 package=python3.14 suite=forky size='17 MB to fetch, 58 MB on disk'
        fits='sys.version_info[:2] == (3, 14) and sys.implementation.name == "cpython"'
        ;;
    *) echo "usage: debian_python.sh pypy|cpython" >&2; exit 2 ;;
esac
folder=$PWD/.tools/$1
launcher=$folder/bin/$program

works() {
    "$1" -c "import sys, venv; sys.exit(not ($fits))" 2>/dev/null
}

unavailable() {
    echo "no $program: $1" >&2
    exit 69
}

# Run apt-get as on an empty system, which lacks all that it needs, with lists and packages in a place of their own.
private_apt() {
    apt-get -qq -o Dir::State="$folder/apt" -o Dir::State::status=/dev/null -o Dir::Cache="$folder/apt" \
        -o Dir::Etc::sourcelist="$folder/apt/sources.list" -o Dir::Etc::sourceparts=/dev/null \
        -o Dir::Etc::preferences=/dev/null -o Dir::Etc::preferencesparts=/dev/null \
        -o APT::Sandbox::User=root -o Debug::NoLocking=1 "$@" >>"$folder/apt/log" 2>&1
}

# Print where that release of Debian is: at the mirrors from which this machine has its own release.
sources() {
    options="signed-by=/usr/share/keyrings/debian-archive-keyring.gpg arch=$(dpkg --print-architecture)"
    apt-get indextargets --format "deb [$options target=Packages lang=none] \$(REPO_URI) $suite main" \
        'Created-By: Packages' 'Component: main' "Release: $(. /etc/os-release && echo "${VERSION_CODENAME:-sid}")" | sort -u
}

fetch() {
    rm -rf "$folder"
    mkdir -p "$folder/apt/lists/partial" "$folder/apt/archives/partial" "$folder/bin"
    sources >"$folder/apt/sources.list"
    private_apt update || true # one mirror of several may do
    private_apt install --yes --no-install-recommends --download-only "$package" || return
    for archive in "$folder"/apt/archives/*.deb; do
        dpkg-deb --extract "$archive" "$folder" || return
    done
}

# Its loader has to be told where its libraries are, and Python by what name it was called: in a venv that is a link to this.
write_launcher() {
    [ "$package" = pypy3 ] || ln -s usr/lib "$folder/lib" # CPython looks for its modules beside the launcher's folder
    loader=$(ls "$folder"/usr/lib/*/ld-linux*.so.*)
    cat >"$launcher" <<EOF
#!/bin/sh
exec '$loader' --library-path '${loader%/*}' --argv0 "\$0" '$folder/usr/bin/$program' "\$@"
EOF
    chmod +x "$launcher"
}

for found in "$(command -v $program)" "$launcher"; do
    if works "$found"; then
        echo "$found"
        exit
    fi
done
grep -qs '^ID=debian' /etc/os-release || unavailable "none on PATH that will do, and this is no Debian to take it from"
echo "Unpacking $package into .tools/$1, once: $size (make clean removes it)." >&2
fetch || unavailable "none from the mirror of this machine; .tools/$1/apt/log tells why"
write_launcher
works "$launcher" || unavailable "Debian's does not run here"
rm -rf "$folder/apt"
echo "$launcher"
