package signedurl

import "io/fs"

// othersMayRead returns false. Windows uses access control lists instead of mode bits, and a new file inherits its
// folder's list.
func othersMayRead(fs.FileMode) bool { return false }

// syncDir does nothing: NTFS journals names itself and offers no such call.
func syncDir(string) error { return nil }
