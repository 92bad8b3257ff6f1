package servercmd

import (
	"fmt"
	"path/filepath"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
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
		"to use that one, start it with --data %s, or set data in the file", effect, o.where(), render.ShellQuote(other))
}
