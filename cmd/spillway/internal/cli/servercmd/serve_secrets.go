package servercmd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/transport/accessaudit"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
)

// secretPollInterval is the time between two reads of the token and key files.
const secretPollInterval = 5 * time.Second

// secretFile is a token file or the key file, which the server reads again without a signal.
type secretFile struct {
	path string
	// token is the name of the file's token, unless it is the key file.
	token     string
	isKeyFile bool
	// last is the result of the previous read. settled is the latest result on which two reads in a row agreed, so a file
	// that is being written or replaced has no effect.
	last, settled secretContent
}

// secretContent is the result of reading a secretFile.
type secretContent struct {
	token   string
	keys    sqsauth.Keys
	failure string
}

// secretFilesOf returns the files of a configuration that has just been read.
func secretFilesOf(cfg *serverConfig) (files []*secretFile) {
	add := func(path, token string, content secretContent) {
		// A pipe, as from <(command), has its content only once, and opening it again may block.
		if info, err := os.Stat(path); err != nil || info.Mode().IsRegular() {
			files = append(files, &secretFile{path: path, token: token, isKeyFile: content.keys != nil, last: content, settled: content})
		}
	}
	tokens := tokenSecrets(cfg.options.Config().Access)
	for _, name := range slices.Sorted(maps.Keys(cfg.tokenFiles)) {
		add(cfg.tokenFiles[name], name, secretContent{token: tokens[name]})
	}
	if cfg.flags.awsKeys != "" {
		add(cfg.flags.awsKeys, "", secretContent{keys: cfg.options.Keys})
	}
	return files
}

func (f *secretFile) poll() {
	var content secretContent
	var err error
	if f.isKeyFile {
		content.keys, err = readKeys(f.path)
	} else {
		content.token, err = setting.ReadToken(f.path)
	}
	if err != nil {
		content = secretContent{failure: strings.TrimPrefix(exit.Line(err, ""), "--")}
	}
	if reflect.DeepEqual(content, f.last) {
		f.settled = content
	}
	f.last = content
}

// pollSecrets applies the token and key files that have changed. It does not read the configuration file. An invalid file
// keeps its previous secrets, and does not hold up the other files, because nothing may block revoking a token.
func (s *runningServer) pollSecrets(ctx context.Context) {
	next, replaced := s.access, make(map[string]string)
	var failures []string
	for _, f := range s.secrets {
		f.poll()
		switch {
		case f.settled.failure != "":
			failures = append(failures, f.settled.failure)
		case f.isKeyFile:
			next.Keys = f.settled.keys
		default:
			replaced[f.token] = f.settled.token
		}
	}
	failures = append(failures, dropSharedSecrets(replaced, tokenSecrets(s.access))...)
	next.Tokens = slices.Clone(next.Tokens)
	for i, t := range next.Tokens {
		if secret, ok := replaced[t.Name]; ok {
			next.Tokens[i].Secret = secret
		}
	}
	if secret, ok := replaced[accessaudit.UnnamedToken]; ok {
		next.Token = secret
	}
	logger := s.started.options.Logger
	if !reflect.DeepEqual(next, s.access) {
		server.ReplaceSecrets(s.Server, next)
		accessaudit.LogChanges(ctx, logger, audited(s.access), audited(next))
		s.access = next
	}
	if len(failures) == 0 {
		s.secretFailure.clear()
		return
	}
	err := errors.New(strings.Join(failures, "; "))
	if s.secretFailure.set("A token or key file cannot be used, so its previous secrets are still accepted.", err) {
		logger.Error("a token or key file cannot be used; keeping its previous secrets", "error", err)
	}
}

// dropSharedSecrets removes the replacements that would give two tokens the same secret, and returns the reasons. Both maps
// have the tokens' names as keys.
func dropSharedSecrets(replaced, current map[string]string) (failures []string) {
	for again := true; again; { // a token that keeps its secret can conflict with another replacement
		again = false
		owners := make(map[string][]string)
		for _, name := range slices.Sorted(maps.Keys(current)) {
			secret, ok := replaced[name]
			if !ok {
				secret = current[name]
			}
			owners[secret] = append(owners[secret], name)
		}
		for _, name := range slices.Sorted(maps.Keys(replaced)) {
			if secret := replaced[name]; secret != current[name] && len(owners[secret]) > 1 {
				failures = append(failures, fmt.Sprintf("the new file of %s would give the same secret to %s", name, strings.Join(owners[secret], " and ")))
				delete(replaced, name)
				again = true
			}
		}
	}
	return failures
}

// tokenSecrets returns the secret of each token by its name.
func tokenSecrets(access server.Access) map[string]string {
	secrets := make(map[string]string)
	if access.Token != "" {
		secrets[accessaudit.UnnamedToken] = access.Token
	}
	for i := range access.Tokens {
		secrets[access.Tokens[i].Name] = access.Tokens[i].Secret
	}
	return secrets
}

func audited(access server.Access) accessaudit.Access {
	return accessaudit.Access{Token: access.Token, Tokens: access.Tokens, Keys: access.Keys}
}
