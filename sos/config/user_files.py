"""These names have moved."""

from sos.config.assembly import read_cluster_key as read_cluster_key  # moved
from sos.host.user_files import clean_pem as clean_pem  # moved
from sos.host.user_files import read_file as read_file  # moved
from sos.host.user_files import resolve_path as resolve_path  # moved
