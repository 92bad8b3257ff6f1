package sqsapi

// reviewOnSuccess has the server compare a queue with its configuration file after an action that may change the queue's settings.
func (c *call) reviewOnSuccess() {
	switch c.action.name {
	case "CreateQueue":
		if c.token.May(c.in.QueueName) == nil { // other callers only look a queue up
			c.x.ReviewOnSuccess(c.token, c.in.QueueName)
		}
	case "DeleteQueue", "SetQueueAttributes", "TagQueue", "UntagQueue", "AddPermission", "RemovePermission":
		c.x.ReviewOnSuccess(c.token, c.q.name)
	}
}
