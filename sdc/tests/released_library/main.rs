//! A program that was written against the libraries of the latest release still compiles. Compiling it is the test.
//!
//! If it does not compile, restore the item. Change these files only to add the items of a new release.

#![allow(dead_code, unused_imports)]

mod items;
mod program;
