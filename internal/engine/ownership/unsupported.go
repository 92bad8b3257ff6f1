//go:build noownership

package ownership

// Supported is false in this build, so the services ignore their Router.
const Supported = false
