# Another path to deploy/compose.yaml, with the same project name and volumes. A symbolic link
# would resolve the build context from the wrong directory.
services:
  n1:
    extends: {file: ../../deploy/compose.yaml, service: n1}
  n2:
    extends: {file: ../../deploy/compose.yaml, service: n2}
  n3:
    extends: {file: ../../deploy/compose.yaml, service: n3}

volumes:
  n1:
  n2:
  n3:
