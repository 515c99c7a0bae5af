//! The format of the change log, to which a checkpoint appends what small writes have changed (I55).

pub mod block;
