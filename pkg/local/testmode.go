package local

import (
	"context"
	"crypto/rand"
	"net"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
)

// startInTestMode starts a server that has no data folder.
func startInTestMode(ctx context.Context, o Options, listener net.Listener) (*Server, error) {
	if err := server.RejectDataFolder(o.Dir); err != nil {
		return nil, err
	}
	var key [signedurl.KeyBytes]byte
	_, _ = rand.Read(key[:]) // never fails
	signer := signedurl.NewSigner(key)
	running, err := server.Start(ctx, server.Options{
		Config: o.Config(), Presigner: signer, Targets: catalog.LocalTargets(), Listener: listener, Deployment: server.DeploymentID(key[:]),
		Objects: func(objects blob.Store) http.Handler { return signedurl.Handler(objects, signer, time.Now) },
	})
	if err != nil {
		return nil, err
	}
	return &Server{Server: running}, nil
}
