//go:build !unix

package servers

import "os/exec"

// runAsNobody does nothing, because only Unix has the users root and nobody.
func runAsNobody(*exec.Cmd) {}
