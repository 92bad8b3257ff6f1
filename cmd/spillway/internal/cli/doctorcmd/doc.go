// Package doctorcmd implements the commands that check whether a deployment works: doctor, which diagnoses it and suggests
// fixes, and health, which asks one server whether it is ready.
package doctorcmd
