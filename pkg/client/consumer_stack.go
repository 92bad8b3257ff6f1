package client

import "strings"

// handlerFrames returns the stack of a panic from the frame that panicked. It removes the frames above it, which only
// recovered the panic and recorded the stack.
func handlerFrames(stack []byte) string {
	goroutine, frames, _ := strings.Cut(string(stack), "\n")
	_, fromPanic, found := strings.Cut(frames, "\npanic(")
	lines := strings.SplitN(fromPanic, "\n", 3) // a frame has a line for its function and one for its file
	if !found || len(lines) < 3 {
		return string(stack)
	}
	return goroutine + "\n" + lines[2]
}
