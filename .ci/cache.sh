# What cannot change, kept outside the clone: tools by version, earlier releases by commit, and
# compiled dependencies by lock file and compiler. Sourced after lib.sh. The folder may be deleted
# whenever no run uses it.
# shellcheck shell=bash

: "${CI_CACHE:=${XDG_CACHE_HOME:-$HOME/.cache}/raft-node-ci}"
CI_CACHE=$(realpath --canonicalize-missing "$CI_CACHE")

# cached NAME COMMAND...: runs `COMMAND... FOLDER` unless an earlier call has finished that folder,
# and sets FOLDER. It is filled in place, because environments of conda and Python cannot move.
cached() {
    FOLDER=$CI_CACHE/$1
    shift
    mkdir -p "${FOLDER%/*}"
    (
        flock 9
        [[ ! -e $FOLDER/.complete ]] || exit 0
        rm -rf "$FOLDER"
        "$@" "$FOLDER" 9>&-
        # In a condition of the caller, `set -e` is off.
        local code=$?
        ((code == 0)) || exit "$code"
        touch "$FOLDER/.complete"
    ) 9>"$FOLDER.lock"
}

# quietly COMMAND...: shows the output only of a failure.
quietly() {
    local output
    output=$("$@" 2>&1) || { tail -n 40 <<<"$output" >&2; die "failed: $*"; }
}

make_conda() {
    hash micromamba 2>/dev/null || die "needs micromamba, to install ${*:1:$#-1}"
    quietly micromamba create --yes --prefix "${!#}" --channel conda-forge "${@:1:$#-1}"
}

make_venv() {
    need_packages python3-venv
    python3 -m venv "${!#}"
    quietly "${!#}/bin/pip" install --disable-pip-version-check "${@:1:$#-1}"
}

folder_name() { printf '%s' "$*" | tr --squeeze-repeats '= ' '-_'; }

# conda_tools NAME=VERSION... and python_tools NAME==VERSION...: the programs are in $FOLDER/bin.
conda_tools() { cached "tools/$(folder_name "$@")" make_conda "$@"; }
python_tools() { cached "tools/$(folder_name "$@")" make_venv "$@"; }
