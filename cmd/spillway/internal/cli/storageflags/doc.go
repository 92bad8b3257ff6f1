// Package storageflags defines the flags that select a deployment's storage, and resolves them together with their
// environment variables. All commands that open storage share it, so that the same flags select the same data.
//
// A database URL may contain a password, so errors must not quote it.
package storageflags
