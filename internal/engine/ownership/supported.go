//go:build !noownership

package ownership

// Supported is false with the build tag noownership, which keeps the forwarding code out of the Lambda functions.
const Supported = true
