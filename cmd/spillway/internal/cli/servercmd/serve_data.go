package servercmd

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"syscall"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
)

// dataFolderWarning returns a warning if the server uses the default data folder, which follows the working directory,
// although there is another one next to the configuration file. Otherwise it returns "". The warning does not end once
// both folders exist, because the first start in the wrong directory creates the second one.
func (cfg *serverConfig) dataFolderWarning() string {
	f, o := cfg.flags, &cfg.options
	if f.config == "" || f.dataNamed || o.Shared != nil || o.TestMode {
		return ""
	}
	other, err := filepath.Abs(filepath.Join(filepath.Dir(f.config), o.Dir))
	if err != nil || !isFolder(other) || sameFile(other, o.Dir) {
		return ""
	}
	effect := "uses the data folder"
	if !isFolder(o.Dir) {
		effect = "starts EMPTY with the new data folder"
	}
	return fmt.Sprintf("the server %s %s in the working directory, although there is one next to the configuration file; "+
		"to use that one, start it with --data %s, or set data in the file", effect, o.Where(), render.ShellQuote(other))
}

// startError turns a start that lacks access to its data folder into a usage error. A retry cannot succeed, and the systemd
// unit does not restart the server after that exit code.
func (o *ServerOptions) startError(err error) error {
	denied, ok := errors.AsType[*fs.PathError](err)
	switch {
	case !ok || o.Shared != nil || o.TestMode || exit.CodeOf(err) == exit.Usage:
		return err
	case errors.Is(denied, fs.ErrPermission):
		return exit.Usagef("%w; give the server's user access to the data folder, as in: chown -R USER %s", err, render.ShellQuote(o.Where()))
	case errors.Is(denied, syscall.EROFS):
		return exit.Usagef("%w; the data folder must be writable: check its mount, or ReadWritePaths in a systemd unit", err)
	}
	return err
}
