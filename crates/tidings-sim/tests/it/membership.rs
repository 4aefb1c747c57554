//! How nodes join, fail, restart and leave.

mod churn;
mod cpu_overload;
mod crash_watch;
mod detection_under_stress;
mod failure_detection;
mod incarnations;
mod large_clusters;
mod node_identity;
mod node_removal;
mod planned_restarts;
mod restarts;
mod sleep;
mod split_cluster_merging;
mod under_faults;
mod under_stress;
