package postgres

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// SQLSTATE codes and classes.
const (
	classConnection    = "08"
	classAuthorization = "28"

	codeInvalidText        = "22P02"
	codeUniqueViolation    = "23505"
	codeReadOnly           = "25006"
	codeIdleTimeout        = "25P03"
	codeUnknownDatabase    = "3D000"
	codeUndefinedSchema    = "3F000"
	codeSerialization      = "40001"
	codeDeadlock           = "40P01"
	codeNoPrivilege        = "42501"
	codeUndefinedTable     = "42P01"
	codeUnknownSetting     = "42704"
	codeDuplicateTable     = "42P07"
	codeDiskFull           = "53100"
	codeTooManyConnections = "53300"
	codeLockTimeout        = "55P03"
	codeAdminShutdown      = "57P01"
	codeDataCorrupted      = "XX001"
	codeIndexCorrupted     = "XX002"
)

// codeOf returns the SQLSTATE of err, or "" if err does not come from the server.
func codeOf(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	return ""
}

// isConflict reports whether a transaction failed because of its timing, so that another attempt can succeed.
func isConflict(err error) bool {
	return errors.Is(err, ErrRestart) ||
		slices.Contains([]string{codeUniqueViolation, codeSerialization, codeDeadlock, codeLockTimeout, codeIdleTimeout}, codeOf(err))
}

// isRejection reports whether err proves that a transaction was rolled back. A fatal error can also arrive after the
// commit, and so can a pooler's report that it has lost the server.
func isRejection(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (e.Code == codeIdleTimeout || e.SeverityUnlocalized == "ERROR" && !strings.HasPrefix(e.Code, classConnection))
}

// failure returns the error of a call that has changed nothing.
func (db *DB) failure(caller context.Context, op string, cause error) error {
	if caller.Err() != nil {
		return &queue.Error{Op: op, Kind: queue.KindCanceled, Err: context.Cause(caller)}
	}
	db.failures.Add(1)
	switch codeOf(cause) {
	case codeDiskFull:
		return &queue.Error{Op: op, Kind: queue.KindFull, Message: "the disk of PostgreSQL is full", Err: cause}
	case codeDataCorrupted, codeIndexCorrupted:
		return &queue.Error{Op: op, Kind: queue.KindCorrupt, Message: "PostgreSQL reports damaged data", Err: cause}
	}
	return unavailable(op, cause)
}

func unavailable(op string, cause error) error {
	return &queue.Error{Op: op, Kind: queue.KindUnavailable, Message: "PostgreSQL is unavailable", RetryAfter: time.Second, Err: cause}
}

// IsUnknownDatabase reports whether err says that the server has no database of the URL's name.
func IsUnknownDatabase(err error) bool { return codeOf(err) == codeUnknownDatabase }

// startError describes a failure to open the database. Only Unavailable is worth waiting for.
func (db *DB) startError(cause error) error {
	e := &queue.Error{Op: "open PostgreSQL", Subject: db.name, Kind: queue.KindUnavailable, Message: "cannot reach a server that accepts writes", Err: cause}
	if server, ok := errors.AsType[*pgconn.PgError](cause); ok {
		e.Err = server // without the list of all connection attempts
	}
	switch code := codeOf(cause); {
	case strings.HasPrefix(code, classAuthorization):
		e.Kind, e.Message = queue.KindDenied, "the server rejects the user or the password"
	case code == codeNoPrivilege:
		e.Kind = queue.KindDenied
		e.Message = "the user must own the database, or a schema named " + db.schema.name + " in it (--postgres-schema selects another)"
	case code == codeUnknownSetting:
		e.Kind, e.Message = queue.KindInvalid, "the URL has an unknown parameter"
	case code == codeUnknownDatabase:
		e.Kind, e.Message = queue.KindInvalid, "the database does not exist: create it with createdb"
	}
	return e
}
