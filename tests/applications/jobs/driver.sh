# Usage: driver.sh JOB, in new mount and PID namespaces. Runs each step that the standard input
# names, and prints its name when it has passed. The first failing command ends the job.
set -eEuo pipefail
shopt -s inherit_errexit
trap 'echo "failed: $BASH_COMMAND" >&2' ERR

# PostgreSQL and Gitea refuse to run as root.
as_nobody() { USER=nobody unshare --map-user=nobody --map-group=65534 "$@"; }

random_file() { head -c "$2" /dev/urandom >"$1"; }

wait_until() {
    local deadline=$((SECONDS + 180))
    until "$@"; do
        ((SECONDS < deadline))
        sleep 0.5
    done
}

mount --bind hosts /etc/hosts
source "$1" </dev/null >&2
echo set_up
while read -r step; do
    "$step" </dev/null >&2
    echo "$step"
done
