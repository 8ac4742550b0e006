#!/bin/bash
# The entry point of the target `minio`. It accepts the arguments of `minio`, a program, or nothing.
if [[ $# == 0 ]]; then
    exec minio-from-variables
elif [[ $1 == */* ]] || type -P -- "$1" >/dev/null; then
    exec "$@"
else
    exec minio "$@"
fi
