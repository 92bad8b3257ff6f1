"""The targets of triggers: Lambda functions and webhooks."""
