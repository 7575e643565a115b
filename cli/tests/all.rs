//! What only whole clusters of real processes can show. All of it is one program, because each further one would
//! have to be linked.

mod backups;
mod bench;
mod cluster;
mod clusters;
mod content;
mod deadly;
mod defaults;
mod guarded_proxies;
mod holes;
mod import_checks;
mod import_files;
mod import_tls;
mod imports;
mod instances;
mod internal_tls;
mod isolation;
mod key_names;
mod losses;
mod old_folders;
mod outages;
mod plans;
mod power;
mod push;
mod releases;
mod reseeds;
mod resharding;
mod scripts;
mod snapshot_reads;
mod spares;
mod startup_errors;
mod total_loss;
mod volumes;
mod whole_transactions;
