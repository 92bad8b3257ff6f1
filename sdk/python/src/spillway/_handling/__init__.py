"""Running a handler for one message, in a consumer or in the target of a trigger."""
