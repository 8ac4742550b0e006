#!/bin/sh
# The image's entry point. It accepts the arguments of `sos`, those of `minio`, or a program.
case "${1-}" in
    server | --certs-dir* | --quiet | --json) exec minio "$@" ;;
    minio | sos | mc | curl | sh | bash | /*) exec "$@" ;;
    *) exec sos "$@" ;;
esac
