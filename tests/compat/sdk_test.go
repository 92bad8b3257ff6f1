//go:build clients

package compat

import (
	"os"
	"os/exec"
	"testing"
)

// These tests compare the public names and signatures of the SDKs with their baselines. Each runs in the suite of its SDK.

func TestPythonSDK(t *testing.T) {
	checkSDK(t, "python", root+"/.tools/clients/python/bin/python", "-B", "sdk/python_api.py", root+"/sdk/python/src")
}

func TestTypeScriptSDK(t *testing.T) {
	checkSDK(t, "typescript", "node", "sdk/typescript_api.mjs", root+"/sdk/typescript/src", root+"/.tools/clients")
}

func checkSDK(t *testing.T, language, program string, args ...string) {
	t.Helper()
	list := exec.CommandContext(t.Context(), program, args...) // #nosec G204 -- the commands are constants
	list.Stderr = os.Stderr
	out, err := list.Output()
	must(t, err)
	checkBaseline(t, "sdk-"+language+".txt", splitLines(out))
}
