"""The client's options, credentials and addresses, and its typed calls."""
