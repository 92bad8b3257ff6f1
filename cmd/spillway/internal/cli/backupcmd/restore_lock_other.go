//go:build !unix

package backupcmd

// withFolderLock takes no lock, because this system cannot lock a folder.
func withFolderLock(_ string, restore func(locked bool) error) error { return restore(false) }
