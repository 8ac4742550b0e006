"""The scripts that `sos completion` prints.

Users save these scripts, so later releases must keep answering their requests. A script runs `sos`
with these variables:

- ``_SOS_COMPLETE``: the shell's name.
- ``_SOS_BEFORE`` and ``_SOS_AFTER``: the command as typed, before and after the cursor. fish
  does not reveal the words after the cursor.
- ``_SOS_REPLACED``, from bash only: the end of ``_SOS_BEFORE`` that a result replaces.

Each line of the reply has a type, a value and a description, separated by tabs. The type is
``plain``, or ``file`` or ``dir`` to make the shell complete a path. No script evaluates a value.
zsh and fish quote a value when they insert it, and bash gets it quoted.
"""

from typing import Final

_BASH: Final = r"""
_sos_completion() {
    local type value description program=$1
    [[ $program == '~/'* ]] && program=$HOME/${program:2}
    COMPREPLY=()
    while IFS=$'\t' read -r type value description; do
        case $type in
            plain) COMPREPLY+=("$value") ;;
            file) compopt -o default 2>/dev/null ;;
            dir) compopt -o dirnames 2>/dev/null ;;
        esac
    done <<< "$(_SOS_COMPLETE=bash _SOS_BEFORE=${COMP_LINE:0:COMP_POINT} \
        _SOS_AFTER=${COMP_LINE:COMP_POINT} _SOS_REPLACED=$2 "$program" </dev/null 2>/dev/null)"
    return 0
}

complete -F _sos_completion sos
"""

_ZSH: Final = r"""
#compdef sos

_sos_completion() {
    local type value description reply before="${words[1,CURRENT]}" after=" ${words[CURRENT+1,-1]}"
    local -a values described
    reply=$(_SOS_COMPLETE=zsh _SOS_BEFORE=$before _SOS_AFTER=$after \
        command sos </dev/null 2>/dev/null)
    compset -P 1 '--[a-z-]##='
    while IFS=$'\t' read -r type value description; do
        case $type in
            plain)
                if [[ -n $description ]]; then
                    described+=("${value//:/\\:}:$description")
                else
                    values+=("$value")
                fi ;;
            file) _path_files -f; return ;;
            dir) _path_files -/; return ;;
        esac
    done <<< "$reply"
    (( $#described )) && _describe -V unsorted described
    (( $#values )) && compadd -V unsorted -a values
    (( compstate[nmatches] ))
}

if [[ $zsh_eval_context[-1] == loadautofunc ]]; then
    _sos_completion "$@"
else
    compdef _sos_completion sos
fi
"""

_FISH: Final = r"""
function _sos_completion
    set -l before (commandline -cp | string collect)
    set -l flag (commandline -ct | string match -r -- '^--[a-z-]+=')
    for line in (_SOS_COMPLETE=fish _SOS_BEFORE="$before" command sos </dev/null 2>/dev/null)
        set -l fields (string split \t -- $line)
        switch $fields[1]
            case plain
                printf '%s%s\t%s\n' "$flag" $fields[2] "$fields[3]"
            case file
                printf '%s\n' "$flag"(__fish_complete_path "$fields[2]")
            case dir
                printf '%s\n' "$flag"(__fish_complete_directories "$fields[2]")
        end
    end
end

complete --erase --command sos
complete --no-files --command sos --arguments '(_sos_completion)'
"""

SCRIPTS: Final = {"bash": _BASH.strip(), "zsh": _ZSH.strip(), "fish": _FISH.strip()}
