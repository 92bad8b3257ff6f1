package queue

import "time"

// TriggerMode says whether a trigger waits for its target to handle a message.
type TriggerMode string

const (
	// TriggerSync waits for each call, and settles the messages by its response. It is the default.
	TriggerSync TriggerMode = "sync"
	// TriggerAsync hands each message to the target as a job. The message stays claimed until the target settles it by its
	// receipt, or the job times out.
	TriggerAsync TriggerMode = "async"
)

// Limits of asynchronous triggers.
const (
	// MinJobTimeout and MaxJobTimeout bound a trigger's job_timeout.
	MinJobTimeout = 5 * time.Second
	MaxJobTimeout = MaxVisibilityTimeout
	// MaxRunningJobs bounds a trigger's concurrency.
	MaxRunningJobs = 20_000
	// MaxInlineJobBytes is the largest body that a job's event contains. A larger one is passed by reference, because Lambda
	// limits an asynchronous event to 1 MB.
	MaxInlineJobBytes = 512 << 10
	// MaxStartTokenBytes bounds the token with which a handler starts a job.
	MaxStartTokenBytes = 128
)
