include_name = None


