// Package control handles what users and admins ask for: submissions, changes to tasks, pools, tenants and tokens. It
// also expires queued tasks, and removes ended ones. A request about one task costs a few look-ups.
package control
