# Installed under the name of each program, which prints its own completions.
eval "$("${BASH_SOURCE[0]##*/}" completions bash)"
