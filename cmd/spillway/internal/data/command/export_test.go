package command

import "time"

// SetOutputWait sets how long c waits for the output of a command that has exited. Zero restores the defaults.
func (c *Command) SetOutputWait(d time.Duration) { c.outputWait = d }
