// Package backupcmd implements backup and restore, and the verification of a backup for fsck --backup.
//
// Standard input or output may carry the backup itself, so progress and notices go to standard error.
package backupcmd
