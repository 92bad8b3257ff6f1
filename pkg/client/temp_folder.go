package client

import "github.com/spillway-mq/spillway/internal/lib/tempbody"

// TempFolderError is the error of Received.File if it cannot write to the temporary folder. If a handler returns it, wrapped or not, its
// Verdict decides what becomes of the message:
//
//   - "never_fits": the body is too large for the folder, and the attempt fails.
//   - "crowded": the process's other bodies are in the way. The message returns after a few seconds, and the delivery does not count.
//   - "unusable": the delivery does not count either. A Consumer also stops, and Run returns this error.
type TempFolderError = tempbody.FolderError
