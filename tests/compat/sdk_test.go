//go:build clients

package compat

import (
	"os"
	"os/exec"
	"testing"
)

// TestSDKs compares the public names and signatures of the SDKs with their baselines. It needs Node.js, and the Python
// packages and the TypeScript compiler that tools/clients installs.
func TestSDKs(t *testing.T) {
	for language, args := range map[string][]string{
		"python":     {root + "/.tools/clients/python/bin/python", "-B", "sdk/python_api.py", root + "/sdk/python/src"},
		"typescript": {"node", "sdk/typescript_api.mjs", root + "/sdk/typescript/src", root + "/.tools/clients"},
	} {
		t.Run(language, func(t *testing.T) {
			list := exec.CommandContext(t.Context(), args[0], args[1:]...) // #nosec G204 -- the commands are constants
			list.Stderr = os.Stderr
			out, err := list.Output()
			must(t, err)
			checkBaseline(t, "sdk-"+language+".txt", splitLines(out))
		})
	}
}
