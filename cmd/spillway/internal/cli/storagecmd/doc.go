// Package storagecmd implements the commands that work directly on a deployment's storage: fsck, takeover and topic files.
//
// Servers may be running on that storage meanwhile. A running server locks its data folder, so fsck asks that server instead.
package storagecmd
