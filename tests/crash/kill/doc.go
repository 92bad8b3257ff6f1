// Package kill tests durability. It puts a server under load, kills it with SIGKILL at random moments, restarts it on
// the same data, and checks that everything it acknowledged is still there. A second loop also deletes the data, and
// restores it from a backup in a bucket, also after restarts, beside a second folder, and with damaged files.
//
// It does not test performance or power loss: a killed process loses no unsynced writes. The tests that use
// tests/support/powerloss cover those.
package kill
