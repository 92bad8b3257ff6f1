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
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/transport/accessaudit"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
)

const (
	// secretPollInterval is the time between two reads of the secret files.
	secretPollInterval = 5 * time.Second
	// webhookSecretTimeout limits how long a slow store delays the next poll, and so the revocation of a token.
	webhookSecretTimeout = 5 * time.Second
)

// secretFile is a token file, the key file or a webhook's secret-file, which the server reads again without a signal.
type secretFile struct {
	path string
	// Exactly one of these is set. token is the name of the file's token.
	token     string
	isKeyFile bool
	webhook   *reconcile.WebhookSecret
	// last is the result of the previous read. settled is the latest result on which two reads in a row agreed, so a file
	// that is being written or replaced has no effect.
	last, settled secretContent
}

// secretContent is the result of reading a secretFile.
type secretContent struct {
	secret  string
	keys    sqsauth.Keys
	failure string
}

// secretFilesOf returns the files of a configuration that has just been read.
func secretFilesOf(cfg *serverConfig) (files []*secretFile) {
	add := func(f *secretFile, content secretContent) {
		// A pipe, as from <(command), has its content only once, and opening it again may block.
		if info, err := os.Stat(f.path); err != nil || info.Mode().IsRegular() {
			f.last, f.settled = content, content
			files = append(files, f)
		}
	}
	tokens := tokenSecrets(cfg.options.Config().Access)
	for _, name := range slices.Sorted(maps.Keys(cfg.tokenFiles)) {
		add(&secretFile{path: cfg.tokenFiles[name], token: name}, secretContent{secret: tokens[name]})
	}
	if cfg.flags.awsKeys != "" {
		add(&secretFile{path: cfg.flags.awsKeys, isKeyFile: true}, secretContent{keys: cfg.options.Keys})
	}
	for _, w := range cfg.declared.WebhookSecrets() {
		add(&secretFile{path: w.Path(), webhook: w}, secretContent{secret: w.Current()})
	}
	return files
}

// watchSecrets makes the files of cfg those that the server polls.
func (s *runningServer) watchSecrets(cfg *serverConfig) {
	s.secrets = secretFilesOf(cfg)
	for _, f := range s.secrets {
		osfile.WarnIfExposed(s.started.options.Logger, f.path)
	}
}

func (f *secretFile) poll() {
	var content secretContent
	var err error
	switch {
	case f.isKeyFile:
		content.keys, err = readKeys(f.path)
	case f.webhook != nil:
		content.secret, err = f.webhook.Read()
	default:
		content.secret, err = setting.ReadToken(f.path)
	}
	if err != nil {
		content = secretContent{failure: strings.TrimPrefix(exit.Line(err, ""), "--")}
	}
	if reflect.DeepEqual(content, f.last) {
		f.settled = content
	}
	f.last = content
}

// pollSecrets applies the secret files that have changed. It does not read the configuration file. An invalid file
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
		case f.token != "":
			replaced[f.token] = f.settled.secret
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
	failures = append(failures, s.replaceWebhookSecrets(ctx)...)
	if len(failures) == 0 {
		s.secretFailure.clear()
		return
	}
	err := errors.New(strings.Join(failures, "; "))
	if s.secretFailure.set("A token, key or webhook secret file cannot be used, so its previous secrets are still in force.", err) {
		logger.Error("a token, key or webhook secret file cannot be used; keeping its previous secrets", "error", err)
	}
}

// replaceWebhookSecrets stores the secrets that have changed. Each poll attempts those that failed again.
func (s *runningServer) replaceWebhookSecrets(ctx context.Context) (failures []string) {
	ctx, cancel := context.WithTimeout(ctx, webhookSecretTimeout)
	defer cancel()
	for _, f := range s.secrets {
		if f.webhook == nil || f.settled.failure != "" || f.settled.secret == f.webhook.Current() {
			continue
		}
		if err := f.webhook.Replace(ctx, s.api, f.settled.secret, s.started.options.Logger); err != nil {
			failures = append(failures, exit.Line(err, ""))
		}
	}
	return failures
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
