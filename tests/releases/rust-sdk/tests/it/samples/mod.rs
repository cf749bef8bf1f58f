mod release_158392b8;
mod release_3c176629;
mod release_9d3fb3d;
mod release_a4ed1cda;
mod release_b7da7d17;
mod release_def14724;
mod release_e2442ffe;
mod release_e2800d21;
