"""Only has the module that worker processes import as ``goco_model``, with this directory in ``sys.path``."""
