mod release_5d12a0da;
mod release_9d3fb3d;
mod release_b7da7d17;
mod release_def14724;
mod release_e2800d21;
