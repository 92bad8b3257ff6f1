package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// checkPlatform returns an error unless the emulator can run the functions, which it starts as ordinary processes.
func checkPlatform(goos, goarch string) error {
	if goos == "linux" && (goarch == "amd64" || goarch == "arm64") {
		return nil
	}
	return fmt.Errorf("the functions are Linux programs for amd64 or arm64, and this machine (%s/%s) cannot run them: "+
		"use a Linux virtual machine or container, or run a server with `make serve`", goos, goarch)
}

// checkPrograms reports all missing programs at once, and returns the folder of the Node.js executable. The node in PATH
// may be a version manager's shim, which does not work in the isolated environment. tools/cdk checks the version.
func checkPrograms(ctx context.Context) (nodeDir string, _ error) {
	var problems []error
	node, err := exec.CommandContext(ctx, "node", "-p", "process.execPath").Output()
	if err != nil {
		problems = append(problems, fmt.Errorf("the CDK needs Node.js: install Node.js 26 or newer, with npm (%w)", err))
	}
	const pythonCheck = "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 15))"
	if err := exec.CommandContext(ctx, "python3", "-c", pythonCheck).Run(); err != nil {
		problems = append(problems, fmt.Errorf("the emulator needs Python: install Python 3.15 or newer, with venv (%w)", err))
	}
	return filepath.Dir(strings.TrimSpace(string(node))), errors.Join(problems...)
}

// listen opens the emulator's port and the next one, which is the API's.
func listen(ctx context.Context, port int) (emulator, api net.Listener, err error) {
	open := func(n int) (net.Listener, error) {
		listener, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(loopback, strconv.Itoa(n)))
		if errors.Is(err, syscall.EADDRINUSE) {
			err = fmt.Errorf("port %d is in use: stop the program that uses it, or choose another port with "+
				"`make local-aws PORT=N`, which uses N and N+1", n)
		}
		return listener, err
	}
	if emulator, err = open(port); err != nil {
		return nil, nil, err
	}
	if api, err = open(port + 1); err != nil {
		return nil, nil, errors.Join(err, emulator.Close())
	}
	return emulator, api, nil
}
