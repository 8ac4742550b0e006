"""The admin API: one declaration for each operation, in one module for each topic.

Read ``declaration`` first. The routes, the clients, the reference and the console's types follow
from these declarations. They import nothing of the server, and a command loads only its topic.
"""
