//! What volumes and cuts may hold, from what the users wrote (I36, I40, I41).
//!
//! At each site one writer makes one change at a time, across all volumes. So its data goes through a sequence of versions, and every
//! cut must be exactly one of them.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::replication::{CutId, MemberKey};

use super::Site;
use crate::clock::Time;

/// For each volume, the number in each block that is not zero.
pub(super) type Image = BTreeMap<MemberKey, BTreeMap<u64, u64>>;

#[derive(Clone, Debug)]
pub(super) enum Data {
    /// A volume that it lacks is empty.
    Known(Image),
    OfCut(CutId),
    /// After a failover to a cut that lacks some volumes.
    Parts(BTreeMap<MemberKey, Data>),
    /// The site has lost data.
    Any,
}

/// What a site's volumes may have held from one time to another.
#[derive(Debug)]
struct Version {
    data: Data,
    from: Time,
    until: Time,
}

/// When and where a cut was taken.
#[derive(Debug)]
pub(super) struct Moment {
    pub(super) site: Site,
    /// It has every write that was answered before this.
    pub(super) earliest: Time,
    /// It has no write that began after this.
    pub(super) latest: Time,
    /// What was read of it, at either site.
    found: Vec<Image>,
}

pub(super) struct Oracle {
    versions: [Vec<Version>; 2],
    pub(super) cuts: BTreeMap<CutId, Moment>,
    /// The members that had data when they joined.
    pub(super) rejoined: BTreeSet<MemberKey>,
}

impl Oracle {
    pub(super) fn new() -> Self {
        let empty = Version { data: Data::Known(Image::new()), from: 0, until: Time::MAX };
        Self { versions: [vec![empty], Vec::new()], cuts: BTreeMap::new(), rejoined: BTreeSet::new() }
    }

    /// A change has begun.
    pub(super) fn begin(&mut self, site: Site, data: Data, now: Time) {
        self.versions[site].push(Version { data, from: now, until: Time::MAX });
    }

    /// The volumes hold this, and nothing that was before.
    pub(super) fn settle(&mut self, site: Site, data: Data, now: Time) {
        self.versions[site].iter_mut().for_each(|version| version.until = version.until.min(now));
        self.begin(site, data, now);
    }

    /// What a site's volumes may hold now.
    pub(super) fn current(&self, site: Site) -> Vec<Data> {
        self.versions[site].iter().filter(|own| own.until == Time::MAX).map(|own| own.data.clone()).collect()
    }

    pub(super) fn add_cut(&mut self, id: CutId, site: Site, earliest: Time) {
        self.cuts.entry(id).or_insert(Moment { site, earliest, latest: Time::MAX, found: Vec::new() });
    }

    /// I41: the cut must have every write of its site.
    pub(super) fn demand_last(&mut self, id: CutId) -> Result<(), String> {
        let moment = self.cuts.get_mut(&id).ok_or("I41: the last cut was never taken")?;
        let changes = self.versions[moment.site].iter().map(|own| own.until).filter(|until| *until != Time::MAX);
        moment.earliest = changes.map(|until| until + 1).fold(moment.earliest, Time::max);
        // The writer may have gone on with a volume that has left the group.
        moment.latest = moment.latest.max(moment.earliest);
        let found = moment.found.clone();
        found.into_iter().try_for_each(|image| self.check_cut(id, image)).map_err(|text| format!("I41: {text}"))
    }

    pub(super) fn fits(&self, data: &Data, image: &Image) -> bool {
        match data {
            Data::Known(known) => image.iter().all(|(key, blocks)| {
                known.get(key).map_or(blocks.is_empty() || self.rejoined.contains(key), |own| own == blocks)
            }),
            Data::OfCut(id) => self.cuts.get(id).is_some_and(|moment| {
                let agrees =
                    |found: &Image| image.iter().all(|(key, blocks)| found.get(key).is_none_or(|own| own == blocks));
                moment.found.iter().all(agrees) && self.candidates(moment).any(|data| self.fits(data, image))
            }),
            Data::Parts(parts) => image.iter().all(|(key, blocks)| {
                let empty = Data::Known(Image::new());
                self.fits(parts.get(key).unwrap_or(&empty), &[(*key, blocks.clone())].into())
            }),
            Data::Any => true,
        }
    }

    fn candidates(&self, moment: &Moment) -> impl Iterator<Item = &Data> {
        let (earliest, latest) = (moment.earliest, moment.latest);
        self.versions[moment.site]
            .iter()
            .filter(move |own| own.from <= latest && own.until >= earliest)
            .map(|own| &own.data)
    }

    pub(super) fn check_cut(&mut self, id: CutId, image: Image) -> Result<(), String> {
        if !self.fits(&Data::OfCut(id), &image) {
            let moment = self.cuts.get(&id);
            let candidates = moment.map(|own| Vec::from_iter(self.candidates(own).take(3)));
            return Err(format!("I36: {id:?} holds {image:?}\n  {moment:?}\n  it may hold {candidates:?}"));
        }
        self.cuts.get_mut(&id).into_iter().for_each(|moment| moment.found.push(image.clone()));
        Ok(())
    }

    /// What a user has read at a site is all that it holds from now on.
    pub(super) fn check_site(&mut self, site: Site, image: &Image, now: Time) -> Result<(), String> {
        let current = self.current(site);
        if !current.iter().any(|data| self.fits(data, image)) {
            return Err(format!("I36: the volumes hold {image:?}\n  they may hold {current:?}"));
        }
        self.settle(site, Data::Known(image.clone()), now);
        Ok(())
    }
}
