// Package book grants, moves, starts and ends bookings, which promise GPUs for a later time. Package calendar stores
// them. A request costs a walk over the pool's bookings and GPUs.
package book
