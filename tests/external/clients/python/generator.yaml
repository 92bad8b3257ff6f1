# The types are checked as they are; nobody reads them.
post_hooks: []
